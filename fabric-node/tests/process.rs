//! Runs `fabric-node` and `fabricctl` as processes, and checks their exit codes and error messages.

use fabric_node::backup::{self, Header, Writer};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output};

fn run(program: &str, arguments: &[&str]) -> Output {
    Command::new(program)
        .args(arguments)
        .env_remove("FABRIC_API")
        .output()
        .expect("runs")
}

fn node(arguments: &[&str]) -> Output {
    run(env!("CARGO_BIN_EXE_fabric-node"), arguments)
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn config(dir: &Path, text: &str) -> String {
    let path = dir.join("node.toml");
    std::fs::write(&path, text).expect("written");
    path.display().to_string()
}

#[test]
fn printed_default_config_is_valid() {
    let printed = node(&["config"]);
    assert_eq!(printed.status.code(), Some(0));
    let dir = tempfile::tempdir().expect("a directory");
    let file = config(dir.path(), &String::from_utf8_lossy(&printed.stdout));
    let purge = node(&[
        "purge",
        "--config",
        &file,
        "--data",
        &dir.path().join("none").display().to_string(),
    ]);
    assert_eq!(purge.status.code(), Some(1), "{}", stderr(&purge));
    assert!(stderr(&purge).contains("--data"), "{}", stderr(&purge));
}

#[test]
fn invalid_usage_exits_with_2() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = config(dir.path(), "[mesh]\nlissten = \"::\"\n");
    let unknown = node(&["run", "--config", &file]);
    assert_eq!(unknown.status.code(), Some(2));
    assert!(
        stderr(&unknown).contains("node.toml:2: unknown key mesh.lissten; did you mean mesh.listen?"),
        "{unknown:?}"
    );
    assert_eq!(node(&["join"]).status.code(), Some(2));
    assert_eq!(node(&["run", "--config", "/no/such/file"]).status.code(), Some(2));
    let level = config(dir.path(), "[log]\nlevel = \"fabric=loud\"\n");
    assert_eq!(node(&["run", "--config", &level]).status.code(), Some(2));
    let etcd = config(dir.path(), "[discovery]\netcd = [\"https://192.0.2.1:2379\"]\n");
    let no_root = node(&["run", "--config", &etcd]);
    assert_eq!(no_root.status.code(), Some(2));
    assert!(stderr(&no_root).contains("discovery.ca_file"), "{no_root:?}");
    assert_eq!(
        run(env!("CARGO_BIN_EXE_fabricctl"), &["frobnicate"]).status.code(),
        Some(2)
    );
}

#[test]
fn run_without_node_suggests_init() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).display().to_string();
    let file = config(dir.path(), "");
    let flags = [
        "run",
        "--config",
        &file,
        "--data",
        &at("data"),
        "--api",
        &at("api.sock"),
        "--listen",
        "127.0.0.1",
    ];
    let output = node(&flags);
    assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
    assert!(stderr(&output).contains("fabric-node init"), "{}", stderr(&output));
}

#[test]
fn init_is_idempotent_and_bad_token_is_usage_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let (file, data) = (config(dir.path(), ""), dir.path().join("data").display().to_string());
    let flags = [
        "--config",
        &file,
        "--data",
        &data,
        "--name",
        "h1",
        "--listen",
        "127.0.0.1:1",
    ];
    let made = node(&[&["init"], &flags[..]].concat());
    assert_eq!(made.status.code(), Some(0), "{}", stderr(&made));
    let again = node(&[&["init"], &flags[..]].concat());
    assert_eq!(again.status.code(), Some(0), "{}", stderr(&again));
    assert!(
        String::from_utf8_lossy(&again.stdout).contains("nothing was changed"),
        "{again:?}"
    );
    let elsewhere = dir.path().join("other").display().to_string();
    let flags = [
        "--config",
        &file,
        "--data",
        &elsewhere,
        "--name",
        "h2",
        "--listen",
        "127.0.0.1:2",
    ];
    let bad = node(&[&["join", "no-token"], &flags[..]].concat());
    assert_eq!(bad.status.code(), Some(2), "{}", stderr(&bad));
    assert!(stderr(&bad).contains("fabricctl token create"), "{}", stderr(&bad));
}

#[test]
fn restore_needs_valid_backup_and_no_existing_node() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).display().to_string();
    let (file, saved) = (config(dir.path(), ""), at("fabric.jsonl"));
    let init = |data: &str, from: &str| {
        let settings = [
            "--config",
            &file,
            "--data",
            &at(data),
            "--name",
            "h1",
            "--listen",
            "127.0.0.1:1",
        ];
        node(&[&["init", "--restore", from], &settings[..]].concat())
    };
    let mut writer = Writer::default();
    let head = Header {
        format: backup::FORMAT,
        cluster: "0".repeat(32),
        cluster_name: "prod".to_owned(),
        node_name: "old".to_owned(),
        taken: "2026-01-02T03:04:05Z".to_owned(),
        software: "0.1.0".to_owned(),
    };
    let mut whole = writer.head(&head).expect("written");
    whole.extend(writer.tail().expect("written"));
    std::fs::write(&saved, &whole).expect("written");
    let made = init("data", &saved);
    let out = String::from_utf8_lossy(&made.stdout);
    assert_eq!(made.status.code(), Some(0), "{}", stderr(&made));
    assert!(
        out.contains("made cluster prod (") && out.contains("restored 0 objects"),
        "{out}"
    );
    let again = init("data", &saved);
    assert_eq!(again.status.code(), Some(1));
    assert!(stderr(&again).contains("nothing was restored"), "{}", stderr(&again));

    assert_eq!(init("none", &at("no-such-file")).status.code(), Some(2));
    std::fs::write(&saved, &whole[..whole.len() - 1]).expect("written");
    let cut = init("none", &saved);
    assert_eq!(cut.status.code(), Some(1));
    assert!(
        stderr(&cut).contains("fabric.jsonl: it is truncated"),
        "{}",
        stderr(&cut)
    );
    assert!(!dir.path().join("none/node.json").exists());
}

#[test]
fn run_uses_flags_saved_by_init() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name).display().to_string();
    let (file, data, taken) = (config(dir.path(), ""), at("data"), at("taken"));
    std::fs::write(&taken, "not a socket").expect("written");
    let place = ["--config", &file, "--data", &data];
    let given = ["--listen", "127.0.0.1:1", "--name", "h1", "--api", &taken];
    let made = node(&[&["init"], &place[..], &given[..]].concat());
    assert_eq!(made.status.code(), Some(0), "{}", stderr(&made));
    let kept = std::fs::read_to_string(dir.path().join("data/settings.toml")).expect("kept");
    assert!(
        kept.contains("version = 1") && kept.contains("listen = \"127.0.0.1:1\""),
        "{kept}"
    );
    let run = node(&[&["run"], &place[..]].concat());
    assert_eq!(run.status.code(), Some(1));
    assert!(stderr(&run).contains(&taken), "{}", stderr(&run));

    let warns = |output: &Output| String::from_utf8_lossy(&output.stdout).contains("differ from its saved settings");
    assert!(
        !warns(&node(&[&["init"], &place[..], &given[..]].concat())),
        "identical flags cause no warning"
    );
    let other = node(&[&["init"], &place[..], &["--name", "h1", "--listen", "127.0.0.1:2"]].concat());
    assert!(warns(&other), "{other:?}");
    let after = std::fs::read_to_string(dir.path().join("data/settings.toml")).expect("kept");
    assert_eq!(kept, after);
}

/// Runs as the user `nobody`, with a copy of the program that this user may execute.
#[test]
fn permission_errors_suggest_running_as_root() {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root");
    let open = std::fs::Permissions::from_mode(0o755);
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::set_permissions(dir.path(), open).expect("opened");
    let program = dir.path().join("fabric-node");
    // If this process wrote the copy, another test's child could inherit the descriptor, and exec would fail with
    // ETXTBSY.
    let copied = Command::new("cp")
        .arg(env!("CARGO_BIN_EXE_fabric-node"))
        .arg(&program)
        .status();
    assert!(copied.expect("cp runs").success());
    let (file, at) = (config(dir.path(), ""), |name: &str| {
        dir.path().join(name).display().to_string()
    });
    std::fs::create_dir(at("others")).expect("made");
    let closed = std::fs::Permissions::from_mode(0o700);
    std::fs::create_dir(at("closed")).expect("made");
    std::fs::set_permissions(at("closed"), closed).expect("closed");
    let flags = ["--config", &file, "--name", "h1", "--listen", "127.0.0.1:1"];
    for (command, data) in [
        (&["init"][..], "others"),
        (&["init"], "closed"),
        (&["init"], "none"),
        (&["run"], "closed"),
        (&["run"], "none"),
        (&["purge"], "closed"),
    ] {
        let mut process = Command::new(&program);
        process
            .args(command)
            .args(flags)
            .args(["--data", &at(data), "--api", &at("api.sock")]);
        let output = process.uid(65534).gid(65534).output().expect("runs");
        assert_eq!(
            output.status.code(),
            Some(77),
            "{command:?} {data}: {}",
            stderr(&output)
        );
        assert!(
            stderr(&output).trim_end().ends_with(": run it as root"),
            "{}",
            stderr(&output)
        );
        assert_eq!(stderr(&output).lines().count(), 1, "{}", stderr(&output));
    }
}

#[test]
fn missing_subcommand_prints_help_with_api_variable_set() {
    for arguments in [&[][..], &["token"]] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_fabricctl"));
        let output = command
            .args(arguments)
            .env("FABRIC_API", "unix:/x")
            .output()
            .expect("runs");
        assert_eq!(output.status.code(), Some(2));
        assert!(stderr(&output).contains("Usage: fabricctl"), "{}", stderr(&output));
        assert!(!stderr(&output).contains("error:"), "{}", stderr(&output));
        let hidden = |line: &str| line.trim_start().starts_with("man ");
        assert!(!stderr(&output).lines().any(hidden), "{}", stderr(&output));
    }
}

#[test]
fn closed_stdout_or_stderr_causes_no_panic() {
    let closed = || {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        writer
    };
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("none").display().to_string();
    let socket = dir.path().join("api.sock").display().to_string();
    let mut run = Command::new(env!("CARGO_BIN_EXE_fabric-node"));
    run.args(["run", "--data", &data, "--api", &socket, "--listen", "127.0.0.1"]);
    run.args(["--config", &config(dir.path(), "[log]\nlevel = \"trace\"\n")]);
    let ended = run.stderr(closed()).status().expect("runs");
    assert_eq!(ended.code(), Some(1), "same exit code as with an open stderr");
    assert!(!Path::new(&socket).exists(), "a start that failed leaves no socket");

    for program in [env!("CARGO_BIN_EXE_fabric-node"), env!("CARGO_BIN_EXE_fabricctl")] {
        let arguments: &[&str] = match program.ends_with("fabricctl") {
            true => &["completions", "bash"],
            false => &["config"],
        };
        let mut command = Command::new(program);
        let output = command.args(arguments).stdout(closed()).output();
        let output = output.expect("runs");
        assert_eq!(
            (output.status.code(), stderr(&output)),
            (Some(0), String::new()),
            "{program}"
        );
    }
}

/// The running daemon is detected even if `--api` names a different socket.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purge_is_refused_while_daemon_runs() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = membership::service::Config {
        data: dir.path().join("data"),
        listen: "127.0.0.1:0".parse().expect("an address"),
        advertise: Vec::new(),
        certificate_life: membership::pki::LEAF_LIFETIME,
        intent: true,
        wire: membership::wire::Versions::SUPPORTED,
    };
    let label = |text: &str| text.parse().expect("a name");
    let made = membership::service::init(&config, label("h1"), label("lab")).await;
    made.expect("made");
    let refuse = |_, _| -> futures::future::BoxFuture<'static, _> { Box::pin(async { Err("no".to_owned()) }) };
    let running = membership::service::Membership::start(config.clone(), std::sync::Arc::new(refuse)).await;
    let running = running.expect("started");
    let (data, socket) = (
        config.data.display().to_string(),
        dir.path().join("no.sock").display().to_string(),
    );
    let purge = || node(&["purge", "--data", &data, "--api", &socket]);
    let refused = tokio::task::block_in_place(purge);
    assert_eq!(refused.status.code(), Some(1), "{}", stderr(&refused));
    assert!(stderr(&refused).contains("stop it first"), "{}", stderr(&refused));
    let own = membership::service::node_of(&config.data).expect("a node").to_string();
    let as_former = || node(&["purge", "--data", &data, "--api", &socket, "--former", &own]);
    let refused = tokio::task::block_in_place(as_former);
    assert!(stderr(&refused).contains("stop it first"), "{}", stderr(&refused));
    running.shutdown().await;
    drop(running);
    let after = tokio::task::block_in_place(purge);
    assert!(!stderr(&after).contains("stop it first"), "{}", stderr(&after));
}

#[test]
fn purge_former_works_without_data_directory() {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root");
    let dir = tempfile::tempdir().expect("a directory");
    let gone = dir.path().join("none").display().to_string();
    let output = node(&["purge", "--data", &gone, "--former", "aaaaaaaaaaaa"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(stdout.contains("nothing of node aaaaaaaaaaaa"), "{stdout}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_needs_confirmation_and_stopped_daemon() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = membership::service::Config {
        data: dir.path().join("data"),
        listen: "127.0.0.1:0".parse().expect("an address"),
        advertise: Vec::new(),
        certificate_life: membership::pki::LEAF_LIFETIME,
        intent: true,
        wire: membership::wire::Versions::SUPPORTED,
    };
    let label = |text: &str| text.parse().expect("a name");
    let made = membership::service::init(&config, label("h1"), label("lab")).await;
    made.expect("made");
    let refuse = |_, _| -> futures::future::BoxFuture<'static, _> { Box::pin(async { Err("no".to_owned()) }) };
    let running = membership::service::Membership::start(config.clone(), std::sync::Arc::new(refuse)).await;
    let running = running.expect("started");
    let data = config.data.display().to_string();
    let reset = |flags: &[&str]| {
        let line = [&["reset", "--data", &data][..], flags].concat();
        tokio::task::block_in_place(|| node(&line))
    };
    let refused = reset(&["--yes"]);
    assert_eq!(refused.status.code(), Some(1), "{}", stderr(&refused));
    assert!(stderr(&refused).contains("stop it first"), "{}", stderr(&refused));
    running.shutdown().await;
    drop(running);
    let unsure = reset(&[]);
    assert_eq!(unsure.status.code(), Some(1), "{}", stderr(&unsure));
    assert!(stderr(&unsure).contains("--yes"), "{}", stderr(&unsure));
    assert!(config.data.join("node.key").exists());
    assert!(nix::unistd::geteuid().is_root(), "this test needs root");
    let done = reset(&["--yes"]);
    assert_eq!(done.status.code(), Some(0), "{}", stderr(&done));
    let left = std::fs::read_dir(&config.data).expect("there").count();
    assert_eq!(left, 0, "{}", String::from_utf8_lossy(&done.stdout));
    let again = reset(&["--yes"]);
    assert_eq!(again.status.code(), Some(1), "{}", stderr(&again));
    assert!(stderr(&again).contains("holds no node"), "{}", stderr(&again));
}
