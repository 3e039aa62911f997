//! Builds the eBPF programs of `ebpf/` into `OUT_DIR/fabric`. The functions of `functions/` and the test programs also
//! go to `OUT_DIR`, as `NAME` if written in Rust and as `NAME.o` if written in C.
//!
//! It uses rustup's nightly toolchain if that has `rust-src`, else the one that `deploy/setup.sh` links as
//! `debian-rustc`. Without rustup it uses plain `cargo`. `RUSTC_BOOTSTRAP` lets a stable toolchain use `-Z build-std`
//! for this inner build.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context as _, Result, bail};

const NIGHTLY: &str = "nightly";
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
const SETUP: &str = "run deploy/setup.sh, which installs it";

fn main() -> Result<()> {
    let manifest = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").context("cargo did not set CARGO_MANIFEST_DIR")?);
    let output = PathBuf::from(env::var_os("OUT_DIR").context("cargo did not set OUT_DIR")?);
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

    build_rust(&manifest, &output)?;
    let functions = FUNCTIONS_IN_C.map(|name| Path::new("functions").join(name));
    build_c(
        &manifest,
        &output,
        functions.into_iter().chain(TESTS_IN_C.map(PathBuf::from)),
    )
}

/// Builds the eBPF workspace in `target/ebpf`, which clippy, test and release builds share. `aya-build` would compile
/// it, with `core`, once per `OUT_DIR`.
fn build_rust(manifest: &Path, output: &Path) -> Result<()> {
    let path = search_path()?;
    if !succeeds(Command::new("bpf-linker").env("PATH", &path).arg("--version")) {
        bail!("bpf-linker is not in PATH: {SETUP}");
    }
    // OUT_DIR is below TARGET/PROFILE/build.
    let mut above = output.ancestors().skip_while(|folder| !folder.ends_with("build"));
    let shared = above.nth(2).unwrap_or(output).join("ebpf");
    let target = match env::var("CARGO_CFG_TARGET_ENDIAN")?.as_str() {
        "big" => "bpfeb-unknown-none",
        _ => "bpfel-unknown-none",
    };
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
            target,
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
        bail!("the eBPF programs do not build");
    }
    for name in OBJECTS_IN_RUST {
        fs::copy(shared.join(target).join("release").join(name), output.join(name)).context(name)?;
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
        bail!("clang is not in PATH: {SETUP}");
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
            bail!("clang does not compile {}", source.display());
        }
    }
    Ok(())
}

/// The cargo of a toolchain that can build `core` for the BPF target.
fn cargo() -> Result<Command> {
    if !succeeds(Command::new("rustup").arg("--version")) {
        return match sysroot(&mut Command::new("rustc")) {
            Some(sysroot) if has_source(&sysroot) => Ok(Command::new("cargo")),
            _ => bail!("rustc has no library source (rust-web-src): {SETUP}"),
        };
    }
    for name in [NIGHTLY, DEBIAN] {
        let sysroot = sysroot(Command::new("rustup").args(["run", name, "rustc"]));
        if sysroot.is_some_and(|sysroot| has_source(&sysroot)) {
            let mut cargo = Command::new("rustup");
            cargo.args(["run", name, "cargo"]);
            return Ok(cargo);
        }
    }
    bail!("rustup has neither a nightly with rust-src nor the toolchain {DEBIAN}: {SETUP}")
}

fn succeeds(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}

fn sysroot(rustc: &mut Command) -> Option<PathBuf> {
    let output = rustc
        .args(["--print", "sysroot"])
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    Some(PathBuf::from(String::from_utf8(output.stdout).ok()?.trim()))
}

fn has_source(sysroot: &Path) -> bool {
    sysroot.join("lib/rustlib/src/rust/library/core/Cargo.toml").exists()
}
