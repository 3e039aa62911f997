//! The errors of `fabricctl` and their exit codes.

use std::io;
use std::path::PathBuf;

use fabric_client::Error;
use fabric_client::exit::Exit;
use fabric_client::types::error::{ApiError, Code, Detail};
use overlay::text::escape;

use super::args::Output;
use super::output::show;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// No daemon listens on the unix socket.
    #[error(
        "no daemon answers on {0}: start it with `systemctl start fabric-node`, or `fabric-node run`; on a host that is \
         not in a cluster yet, first `fabric-node init` or `fabric-node join TOKEN`"
    )]
    NoDaemon(PathBuf),
    /// The user lacks permission to open the socket.
    #[error("you may not use {0}: run as root or as a member of the socket's group")]
    Permission(PathBuf),
    /// The TCP connection to the node failed.
    #[error(
        "no daemon answers on {api} ({why}): run `systemctl start fabric-node` there; if it runs, set `https` under \
         [api] in fabric-node.toml and restart it"
    )]
    NoNode {
        /// The API's URL.
        api: String,
        /// The connection error.
        why: String,
    },
    /// An `https` address was given without an identity file.
    #[error(
        "{0} needs --identity FILE (or FABRIC_IDENTITY): make one with `fabricctl user create NAME --role ROLE` on an anchor, \
         by default one of the first three nodes"
    )]
    NoIdentity(String),
    /// The identity is invalid, expired or inaccessible.
    #[error("{path}: {why}; get a new one with `fabricctl user renew NAME --out FILE` on an anchor")]
    Identity {
        /// The identity file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The server could not be verified as a node of the cluster.
    #[error("{api} could not be verified as a node of the identity's cluster: {why}")]
    Stranger {
        /// The API's URL.
        api: String,
        /// What is wrong with its certificate.
        why: String,
    },
    /// The node rejected the client's certificate.
    #[error(
        "{api} refused the identity: {why}; get a new one with `fabricctl user renew NAME --out FILE` on an anchor of \
         its cluster"
    )]
    NotLetIn {
        /// The API's URL.
        api: String,
        /// The reason, from the node's TLS alert.
        why: String,
    },
    /// The request timed out, or the connection broke.
    #[error("the daemon did not answer: {0}")]
    Silent(String),
    /// The daemon returned an error.
    #[error("{0}")]
    Api(#[from] ApiError),
    /// `status --wait` timed out.
    #[error("the node is not healthy: {0}")]
    Unhealthy(String),
    /// The change was accepted, but some hosts have not applied it yet.
    #[error("not applied yet on {0}")]
    NotInForce(String),
    /// The change was accepted, but fewer nodes than requested have it on disk.
    #[error(
        "done, but only {have} of {wanted} other nodes had it on their disks in time; nothing is lost: the others get it when \
         they can be reached"
    )]
    FewReplicas {
        /// The number of replicas requested.
        wanted: usize,
        /// The number of replicas confirmed.
        have: usize,
    },
    /// The command needs a domain, and none was given.
    #[error("specify the domain with -d DOMAIN")]
    NoDomain,
    /// `diff -f` found differences.
    #[error("the manifests differ from the stored objects")]
    Differs,
    /// The arguments are invalid or inconsistent.
    #[error("{0}")]
    Usage(String),
    /// A Domain object was named together with a different `--domain`.
    #[error("a Domain has no parent domain: leave --domain out")]
    OtherDomain,
    /// A file cannot be used.
    #[error("{path}: {message}")]
    File {
        /// The file's path.
        path: PathBuf,
        /// What is wrong with it.
        message: String,
    },
    /// A file was read, but is not a valid manifest.
    #[error("{path}: {message}; nothing was changed")]
    Manifest {
        /// The file's path.
        path: PathBuf,
        /// What is wrong with it.
        message: String,
    },
    /// A streamed response could not be written to its destination.
    #[error("it could not be written: {0}")]
    Written(io::Error),
    /// Standard output is closed or broken.
    #[error("standard output: {0}")]
    Output(#[from] io::Error),
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        match error {
            Error::NoDaemon(socket) => Self::NoDaemon(socket),
            Error::Permission(socket) => Self::Permission(socket),
            Error::Unreachable { api, why } => Self::NoNode { api, why },
            Error::NoIdentity(api) => Self::NoIdentity(api),
            Error::File { path, message } => Self::File { path, message },
            Error::Identity { path, why } => Self::Identity { path, why },
            Error::Untrusted { api, why } => Self::Stranger { api, why },
            Error::Rejected { api, why } => Self::NotLetIn { api, why },
            Error::NoResponse(why) => Self::Silent(why),
            Error::Api(error) => Self::Api(error),
        }
    }
}

impl Problem {
    /// The exit status of the process.
    #[must_use]
    pub fn exit(&self) -> Exit {
        match self {
            Self::NoDaemon(_) | Self::NoNode { .. } => Exit::NoDaemon,
            Self::Permission(_) | Self::Identity { .. } | Self::Stranger { .. } | Self::NotLetIn { .. } => {
                Exit::Permission
            }
            Self::Silent(_) | Self::Unhealthy(_) | Self::NotInForce(_) | Self::FewReplicas { .. } => Exit::TryAgain,
            Self::Api(error) => error.code.exit(),
            Self::Manifest { .. } => Exit::InvalidManifest,
            Self::Usage(_) | Self::NoIdentity(_) | Self::NoDomain | Self::OtherDomain | Self::File { .. } => {
                Exit::Usage
            }
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => Exit::Done,
            Self::Differs | Self::Output(_) | Self::Written(_) => Exit::Refused,
        }
    }

    /// The problem as an API error. For local problems, the code is derived from the exit status.
    fn to_api_error(&self) -> ApiError {
        let code = match (self, self.exit()) {
            (Self::Api(error), _) => return error.clone(),
            (_, Exit::Usage) => Code::BadRequest,
            (_, Exit::InvalidManifest) => Code::InvalidManifest,
            (_, Exit::NoDaemon | Exit::TryAgain) => Code::TryAgain,
            (_, Exit::Permission) => Code::Forbidden,
            (_, Exit::Done | Exit::Refused) => Code::Internal,
        };
        ApiError::new(code, self.to_string())
    }

    /// Like [`Self::text`], but in the requested output format.
    #[must_use]
    pub fn formatted(&self, output: Output) -> String {
        let text = self.text();
        let shown = match output {
            _ if text.is_empty() => None,
            Output::Table | Output::Wide | Output::Name => None,
            Output::Json => show::json(&self.to_api_error()).ok(),
            Output::Yaml => show::yaml(&self.to_api_error()).ok(),
        };
        shown.unwrap_or(text)
    }

    /// The text for standard error; empty after a broken pipe on standard output.
    #[must_use]
    pub fn text(&self) -> String {
        escape(&match self {
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => String::new(),
            Self::Api(error) if !error.details.is_empty() => {
                let lines: Vec<String> = error
                    .details
                    .iter()
                    .map(|detail| format!("  {}", line(detail)))
                    .collect();
                format!("fabricctl: {error}\n{}\n", lines.join("\n"))
            }
            other => format!("fabricctl: {other}\n"),
        })
    }
}

/// Formats a detail as `red.yaml:12: document 2: Network red/front: spec.subnets[0]: message`, omitting unknown parts.
fn line(detail: &Detail) -> String {
    let place = match (&detail.source, detail.line) {
        (Some(source), Some(line)) => Some(format!("{source}:{line}")),
        (Some(source), None) => Some(source.clone()),
        (None, Some(line)) => Some(format!("line {line}")),
        (None, None) => None,
    };
    let document = detail.document.map(|number| format!("document {number}"));
    let parts = [
        place,
        document,
        detail.object.clone(),
        detail.field.clone(),
        Some(detail.message.clone()),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_error_names_file_document_field_and_line() {
        let detail = Detail {
            source: Some("red.yaml".to_owned()),
            document: Some(2),
            object: Some("Network red/front".to_owned()),
            field: Some("spec.subnets[0]".to_owned()),
            line: Some(12),
            message: "10.0.0.1/24 has host bits set; the prefix is 10.0.0.0/24".to_owned(),
            current: None,
        };
        let error = ApiError {
            code: Code::InvalidManifest,
            message: "the manifest is invalid; nothing was changed".to_owned(),
            details: vec![detail],
        };
        let problem = Problem::from(error);
        assert_eq!(problem.exit(), Exit::InvalidManifest);
        assert_eq!(
            problem.text(),
            "fabricctl: the manifest is invalid; nothing was changed\n  \
             red.yaml:12: document 2: Network red/front: spec.subnets[0]: \
             10.0.0.1/24 has host bits set; the prefix is 10.0.0.0/24\n"
        );
    }

    #[test]
    fn json_and_yaml_errors_use_api_error_format() {
        let refused = Problem::Api(ApiError::refused("no"));
        let read: ApiError = serde_json::from_str(&refused.formatted(Output::Json)).expect("JSON");
        assert_eq!(read, ApiError::refused("no"));
        let read: ApiError = serde_norway::from_str(&Problem::NoDomain.formatted(Output::Yaml)).expect("YAML");
        assert_eq!(read, ApiError::bad_request(Problem::NoDomain.to_string()));
        assert_eq!(Problem::NoDomain.formatted(Output::Table), Problem::NoDomain.text());
        let closed = Problem::Output(io::ErrorKind::BrokenPipe.into());
        assert_eq!(closed.formatted(Output::Json), "");
    }

    #[test]
    fn problems_map_to_exit_codes() {
        let table = [
            (Problem::NoDaemon("/s".into()), 69),
            (Problem::Permission("/s".into()), 77),
            (Problem::NoIdentity("https://h".to_owned()), 2),
            (Problem::Silent("timeout".to_owned()), 75),
            (Problem::NotInForce("h2".to_owned()), 75),
            (Problem::FewReplicas { wanted: 2, have: 1 }, 75),
            (Problem::NoDomain, 2),
            (Problem::OtherDomain, 2),
            (Problem::Api(ApiError::refused("no")), 1),
            (Problem::Api(ApiError::try_again("later")), 75),
            (Problem::Output(io::ErrorKind::BrokenPipe.into()), 0),
        ];
        for (problem, code) in table {
            assert_eq!(problem.exit().code(), code, "{problem:?}");
        }
    }

    #[test]
    fn no_daemon_error_is_one_line_with_start_instructions() {
        let text = Problem::NoDaemon("/run/fabric/api.sock".into()).text();
        assert_eq!(text.lines().count(), 1);
        for step in ["systemctl start fabric-node", "fabric-node init", "fabric-node join"] {
            assert!(text.contains(step), "{text}");
        }
    }
}
