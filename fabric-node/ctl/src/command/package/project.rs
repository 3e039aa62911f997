//! Creates and compiles a function's directory.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use fabric_client::types::error::ApiError;
use overlay::function::{FunctionManifest, Package, check_layout};
use overlay::{manifest, text};

use super::{refused, unusable};
use crate::args::Language;
use crate::error::Problem;

const MANIFEST: &str = "function.yaml";

macro_rules! sdk {
    ($($name:expr => $source:literal),+) => {
        &[$(($name, include_str!(concat!("../../../../../datapath/sdk/abi2/", $source)))),+]
    };
}

pub(super) fn create(name: &str, language: Language) -> Result<(), Problem> {
    let sources: &[_] = match language {
        Language::C => sdk!["function.c" => "template/function.c", "fabric.h" => "fabric.h"],
        Language::Rust => sdk![
            "Cargo.toml" => "template/Cargo.toml.in", "src/main.rs" => "template/main.rs", "src/fabric.rs" => "fabric.rs"
        ],
    };
    let folder = Path::new(name);
    fs::create_dir(folder).map_err(unusable(folder))?;
    for (file, text) in sources
        .iter()
        .chain(sdk![MANIFEST => "template/function.yaml", "README.md" => "README.md"])
    {
        let path = folder.join(file);
        fs::create_dir_all(path.parent().unwrap_or(folder))
            .and_then(|()| fs::write(&path, text.replace("my-function", name)))
            .map_err(unusable(&path))?;
    }
    Ok(())
}

/// Returns the path of the package.
pub(super) fn build(folder: &Path) -> Result<PathBuf, Problem> {
    let path = folder.join(MANIFEST);
    let text = text::decode(fs::read(&path).map_err(unusable(&path))?)
        .ok_or("not UTF-8 or UTF-16 text")
        .map_err(refused(&path))?;
    let manifest: FunctionManifest =
        manifest::parse_as(&path.to_string_lossy(), &text).map_err(|error| ApiError::refused(error.to_string()))?;
    let package = Package {
        manifest: manifest.with_canonical_defaults(),
        object: compile(folder).map_err(refused(folder))?,
        signer: None,
    };
    for warning in check_layout(&package.object, &package.manifest).map_err(refused(&path))? {
        eprintln!("warning: {}: {warning}", path.display());
    }
    let (bytes, output) = (
        package.encode(None),
        folder.join(format!("{}.fpk", package.manifest.name)),
    );
    Package::parse(&bytes).map_err(refused(&path))?;
    fs::write(&output, bytes).map_err(unusable(&output))?;
    Ok(output)
}

fn compile(folder: &Path) -> io::Result<Vec<u8>> {
    let (program, arguments, object, needs) = if folder.join("Cargo.toml").exists() {
        // Debug information names the config struct's members and the source lines. Rust 1.100 rejects the memset,
        // memcpy and memmove of older copies of the SDK by a lint that older compilers do not know.
        let arguments = "rustc --release -Zbuild-std=core --target bpfel-unknown-none --target-dir target --bin function \
            -- -Cdebuginfo=2 -Clink-arg=--btf -Zremap-cwd-prefix=. -Aunknown_lints -Ainvalid_runtime_symbol_definitions";
        (
            "cargo",
            arguments,
            "target/bpfel-unknown-none/release/function",
            " (it needs rust-src and bpf-linker)",
        )
    } else {
        (
            "clang",
            "-O2 -g -fdebug-compilation-dir=. -Wall -target bpf -c function.c -o function.o",
            "function.o",
            "",
        )
    };
    // The variable lets a stable Rust toolchain build `core` for eBPF.
    match Command::new(program)
        .args(arguments.split(' '))
        .env("RUSTC_BOOTSTRAP", "1")
        .current_dir(folder)
        .status()
    {
        Ok(status) if status.success() => fs::read(folder.join(object)),
        Ok(_) => Err(io::Error::other(format!("{program} failed{needs}"))),
        Err(error) => Err(io::Error::other(format!(
            "cannot run {program}: {error}; install it{needs}"
        ))),
    }
}
