//! Lets node ports work on a host whose iptables `FORWARD` chain has the policy `DROP`, as Docker and ufw set it.
//!
//! An accept in Fabric's own table cannot override that. The rules are appended, so the admin's rules still come first.

use std::process::Output;

use overlay::fact::HOST_INTERFACE;
use tokio::process::Command;
use tracing::warn;

/// Adds the rules where they are needed, or with `wanted` unset removes them. Failures are only logged, because the
/// rest of the host port works without them.
pub(super) async fn reconcile(wanted: bool) {
    for program in ["iptables", "ip6tables"] {
        let Some(listed) = run(program, "-S FORWARD").await else {
            continue;
        };
        let chain = String::from_utf8_lossy(&listed.stdout);
        for direction in ["-i", "-o"] {
            let rule = format!("FORWARD {direction} {HOST_INTERFACE} -m conntrack --ctstate DNAT -j ACCEPT");
            let command = match (wanted, chain.contains(&rule)) {
                (true, false) if chain.contains("-P FORWARD DROP") => "-A",
                (false, true) => "-D",
                _ => continue,
            };
            if let Some(failed) = run(program, &format!("{command} {rule}"))
                .await
                .filter(|it| !it.status.success())
            {
                let error = String::from_utf8_lossy(&failed.stderr);
                warn!(
                    program,
                    error = error.trim(),
                    "cannot change the FORWARD chain for node ports"
                );
            }
        }
    }
}

/// `None` if the host lacks the program.
async fn run(program: &str, arguments: &str) -> Option<Output> {
    let mut command = Command::new(program);
    command.args(["--wait", "1"]).args(arguments.split(' '));
    command.kill_on_drop(true).output().await.ok()
}
