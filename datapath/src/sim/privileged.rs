//! Skips tests that need root, or fails them where they are required.

/// Whether the test runs as root. If not, prints that it is skipped, or panics if privileged tests are required.
pub(crate) fn privileged(test: &str) -> bool {
    if nix::unistd::geteuid().is_root() {
        return true;
    }
    let required = ["CI", "FABRIC_REQUIRE_PRIVILEGED"]
        .iter()
        .any(|name| std::env::var_os(name).is_some());
    assert!(!required, "{test} needs root, and privileged tests are required here");
    eprintln!("SKIPPED {test}: it needs root");
    false
}
