//! Builds the eBPF programs of `ebpf/` into `OUT_DIR/fabric`. The functions of `functions/` and the test programs also
//! go to `OUT_DIR`, as `NAME` if written in Rust and as `NAME.o` if written in C.
//!
//! Any toolchain with `rust-src` works if `bpf-linker` matches its LLVM. `RUSTC_BOOTSTRAP` lets a stable one use
//! `-Z build-std` for this inner build. A source archive has the objects in `prebuilt/`, and needs none of these tools.
//!
//! `deploy/package.sh` compiles this script with plain `rustc`, so it may use only the standard library.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The variable that names a rustup toolchain for the eBPF programs.
const TOOLCHAIN: &str = "FABRIC_EBPF_TOOLCHAIN";
/// The toolchain for which `deploy/setup.sh` builds `bpf-linker`.
const DEBIAN: &str = "debian-rustc";
/// The binaries of `ebpf/Cargo.toml`.
const OBJECTS_IN_RUST: [&str; 6] = ["fabric", "minimal", "pass", "count", "drop", "garbage"];
const FUNCTIONS_IN_C: [&str; 13] = [
    "builtin/dns-filter",
    "builtin/dscp-mark",
    "builtin/mirror",
    "builtin/rate-limit",
    "builtin/tls-sni-filter",
    "pass",
    "count",
    "refused/write",
    "refused/store",
    "refused/redirect",
    "refused/call",
    "refused/pin",
    "refused/large",
];
/// Helper programs for the packet tests.
const TESTS_IN_C: [&str; 4] = [
    "tests/packets/clock",
    "tests/packets/linear",
    "tests/packets/picky",
    "tests/packets/scripted",
];
const TARGET: &str = "bpfel-unknown-none";
const SETUP: &str = "run deploy/setup.sh, which installs it or says how to";

fn main() -> Result<()> {
    let manifest = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").ok_or("cargo did not set CARGO_MANIFEST_DIR")?);
    let output = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo did not set OUT_DIR")?);
    for path in [
        "ebpf/Cargo.toml",
        "ebpf/Cargo.lock",
        "ebpf/src",
        "common/Cargo.toml",
        "common/src",
        "sdk",
        "functions",
        "tests/packets/clock.c",
        "tests/packets/linear.c",
        "tests/packets/picky.c",
        "tests/packets/scripted.c",
        "build.rs",
    ] {
        println!("cargo:rerun-if-changed={}", manifest.join(path).display());
    }
    println!("cargo:rerun-if-env-changed={TOOLCHAIN}");

    if copy_prebuilt(&manifest, &output)? {
        return Ok(());
    }
    build_rust(&manifest, &output)?;
    let functions = FUNCTIONS_IN_C.map(|name| Path::new("functions").join(name));
    build_c(
        &manifest,
        &output,
        functions.into_iter().chain(TESTS_IN_C.map(PathBuf::from)),
    )
}

/// Copies the objects of a source archive, and returns whether it has any that match its sources.
fn copy_prebuilt(manifest: &Path, output: &Path) -> Result<bool> {
    let Ok(objects) = fs::read_dir(manifest.join("prebuilt").join(env::var("CARGO_CFG_TARGET_ARCH")?)) else {
        return Ok(false);
    };
    if !succeeds(
        Command::new("sha256sum")
            .args(["-c", "prebuilt/SHA256SUMS"])
            .current_dir(manifest),
    ) {
        println!("cargo:warning=the eBPF sources differ from prebuilt/SHA256SUMS, so they are compiled");
        return Ok(false);
    }
    for object in objects {
        let object = object?;
        fs::write(output.join(object.file_name()), fs::read(object.path())?)?;
    }
    Ok(true)
}

/// Builds the eBPF workspace in `target/ebpf`, which clippy, test and release builds share. `aya-build` would compile
/// it, with `core`, once per `OUT_DIR`.
fn build_rust(manifest: &Path, output: &Path) -> Result<()> {
    let path = search_path()?;
    if !succeeds(Command::new("bpf-linker").env("PATH", &path).arg("--version")) {
        return Err(format!("bpf-linker is not in PATH: {SETUP}").into());
    }
    // OUT_DIR is below TARGET/PROFILE/build.
    let mut above = output.ancestors().skip_while(|folder| !folder.ends_with("build"));
    let shared = above.nth(2).unwrap_or(output).join("ebpf");
    let arch = format!("--cfg=bpf_target_arch=\"{}\"", env::var("CARGO_CFG_TARGET_ARCH")?);
    let status = cargo()?
        .current_dir(manifest.join("ebpf"))
        .args([
            "build",
            "--bins",
            "--release",
            "--locked",
            "-Zbuild-std=core",
            "--target",
            TARGET,
            "--target-dir",
        ])
        .arg(&shared)
        .env("PATH", path)
        .env("RUSTC_BOOTSTRAP", "1")
        .env(
            "CARGO_ENCODED_RUSTFLAGS",
            [&arch, "-Cdebuginfo=2", "-Clink-arg=--btf"].join("\x1f"),
        )
        // An incremental build is optimised differently, and the verifier refuses the result.
        .env("CARGO_INCREMENTAL", "0")
        .env_remove("RUSTC")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .status()?;
    if !status.success() {
        return Err(format!("the eBPF programs do not build: bpf-linker must match the LLVM of the toolchain, which {TOOLCHAIN} can name").into());
    }
    for name in OBJECTS_IN_RUST {
        fs::copy(shared.join(TARGET).join("release").join(name), output.join(name))?;
    }
    Ok(())
}

/// `PATH` plus the folder where `cargo install` puts bpf-linker, which Debian's cargo does not add to it.
fn search_path() -> Result<OsString> {
    let home = env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(env::home_dir()?.join(".cargo")));
    let path = env::var_os("PATH").unwrap_or_default();
    Ok(env::join_paths(
        env::split_paths(&path).chain(home.map(|home| home.join("bin"))),
    )?)
}

/// Compiles C sources. `names` are paths without the `.c` extension.
fn build_c(manifest: &Path, output: &Path, names: impl Iterator<Item = PathBuf>) -> Result<()> {
    if !succeeds(Command::new("clang").arg("--version")) {
        return Err(format!("clang is not in PATH: {SETUP}").into());
    }
    for name in names {
        let source = manifest.join(name).with_extension("c");
        let object = output.join(source.file_stem().unwrap_or_default()).with_extension("o");
        let status = Command::new("clang")
            .args(["-O2", "-g", "-Wall", "-Wextra", "-Werror", "-target", "bpf", "-c", "-I"])
            .arg(manifest.join("sdk/include"))
            .arg("-I")
            .arg(manifest.join("sdk/abi2"))
            .arg(&source)
            .arg("-o")
            .arg(object)
            .status()?;
        if !status.success() {
            return Err(format!("clang does not compile {}", source.display()).into());
        }
    }
    Ok(())
}

/// The cargo of a toolchain that can build `core` for the BPF target.
fn cargo() -> Result<Command> {
    let chosen = env::var(TOOLCHAIN).ok().filter(|name| !name.is_empty());
    let installed = stdout(Command::new("rustup").args(["toolchain", "list"])).unwrap_or_default();
    let installed = installed.lines().map(|line| line.split(' ').next());
    let candidates = match &chosen {
        Some(name) => vec![Some(name.as_str())],
        None => [Some(DEBIAN), None].into_iter().chain(installed).collect(),
    };
    match (candidates.into_iter().find(|toolchain| has_source(*toolchain)), &chosen) {
        (Some(toolchain), _) => Ok(tool(toolchain, "cargo")),
        (None, Some(name)) => Err(format!("{TOOLCHAIN}: rustup has no toolchain {name} with rust-src").into()),
        (None, None) => Err(format!("no Rust toolchain has rust-src: {SETUP}").into()),
    }
}

/// A program of a rustup toolchain, or of the current one.
fn tool(toolchain: Option<&str>, program: &str) -> Command {
    let Some(name) = toolchain else {
        return Command::new(program);
    };
    let mut command = Command::new("rustup");
    command.args(["run", name, program]);
    command
}

fn has_source(toolchain: Option<&str>) -> bool {
    stdout(tool(toolchain, "rustc").args(["--print", "sysroot"])).is_some_and(|sysroot| {
        Path::new(sysroot.trim())
            .join("lib/rustlib/src/rust/library/core")
            .exists()
    })
}

fn succeeds(command: &mut Command) -> bool {
    stdout(command).is_some()
}

/// The output of a command that succeeds.
fn stdout(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}
