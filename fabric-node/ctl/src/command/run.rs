//! Dispatches the commands.

mod apply;
mod capture;
mod delete;
mod edit;
mod get;
mod history;
mod observe;
mod policy;

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use fabric_client::types::chain::Push;
use fabric_client::types::changes::Diff;
use fabric_client::types::nodes::{NodeDrained, NodeRemoved};
use fabric_client::types::quarantine::{Quarantined, Released};
use fabric_client::types::recovery::Recover;
use fabric_client::types::{
    Applied, Attach, Attached, Caller, Detached, Drop, Function, FunctionLoad, FunctionRemoved, Peer, Release,
    Replicated, Status, Token, TokenInfo, TokenRequest, UserInfo, UserRequest, UserRevoked,
};
use fabric_client::{Client, path_segment};
use membership::id::Label;
use overlay::object::Kind;
use overlay::text::escape;

use super::user::{self, Created, Issue};
use super::{anchor, backup, ca, cluster, console, encryption, explain, health, package, pages, report, watch};
use crate::args::{
    Api, AttachArgs, CaCommand, Cli, ClusterCommand, Command, CompareArgs, DiffArgs, EndpointCommand, FunctionArgs,
    FunctionCommand, GetArgs, ListArgs, NamedArgs, NodeCommand, Output, QuarantineCommand, TokenCommand, UserArgs,
    UserCommand,
};
use crate::error::Problem;
use crate::output::show::show;
use crate::output::{changes, quarantine, tables};

/// Runs the command. Results go to `out`, warnings to `err`.
pub async fn run(cli: Cli, out: &mut impl Write, err: &mut impl Write) -> Result<(), Problem> {
    match cli.command {
        Command::Completions { shell } => return pages::completions(shell, out),
        Command::Function(FunctionCommand::Package(command)) => return package::run(command, cli.output, out),
        Command::Explain { path } => return explain::run(&path, cli.output, out),
        Command::Man { directory } => return pages::man(&directory, None),
        _ => {}
    }
    let mut session = Session {
        client: Client::new(cli.api.clone(), cli.identity.as_deref())?,
        output: cli.output,
        no_headers: cli.no_headers,
        out,
        err,
    };
    if let (Api::Unix(_), Some(file)) = (&cli.api, &cli.identity) {
        session.warn(&[format!(
            "the identity {} is ignored, because the local socket grants full access; to use it, add --api https://HOST",
            file.display()
        )])?;
    }
    match cli.command {
        Command::Status { all: true, .. } => session.fleet(None).await,
        Command::Node(NodeCommand::Describe { node }) => session.fleet(Some(node)).await,
        Command::Version => session.show(&env!("CARGO_PKG_VERSION"), |version| format!("fabricctl {version}")),
        Command::Whoami => {
            let caller: Caller = session.client.get("/v1/whoami").await?;
            session.show(&caller, |caller| {
                format!("{}, {}", caller.name, user::rights(caller.role, &caller.domains))
            })
        }
        Command::Status { wait: false, .. } => session.status().await,
        Command::Status {
            wait: true, timeout, ..
        } => {
            let answer = health::wait(&session.client, timeout).await?;
            session.show(&answer, tables::status)
        }
        Command::Peers => session.peers().await,
        Command::Apply(args) => session.apply(args).await,
        Command::List(args) => session.get(args).await,
        Command::Get(GetArgs { kind, name, domain }) => {
            session
                .get(ListArgs {
                    kinds: [kind].into(),
                    name,
                    domain,
                    ..ListArgs::default()
                })
                .await
        }
        Command::DeleteMany(args) => session.delete_many(args).await,
        Command::Describe(args) => session.describe(args).await,
        Command::Delete(args) => session.delete(args).await,
        Command::History(args) => session.history(args).await,
        Command::Diff(DiffArgs { domain, at })
        | Command::Compare(CompareArgs {
            domain: Some(domain),
            at: Some(at),
            ..
        }) => {
            let answer: Diff = session
                .client
                .get(&format!("/v1/domains/{domain}/diff?at={at}"))
                .await?;
            session.show(&answer, changes::diff)
        }
        Command::Compare(args) => session.compare(args).await,
        Command::Node(NodeCommand::List) => session.nodes().await,
        Command::Rollback(args) => session.rollback(args).await,
        Command::Edit(args) => session.edit(args).await,
        Command::Report { file, force } => {
            let warnings = report::write(&session.client, &file, force).await?;
            session.show(&serde_json::json!({"file": file.to_string_lossy()}), |_| {
                format!("wrote {}", file.display())
            })?;
            session.warn(&warnings)
        }
        Command::Backup(args) => {
            let made = backup::make(&session.client, &args).await?;
            session.show(&made, backup::BackupSummary::text)
        }
        Command::Conflicts(args) => session.conflicts(args).await,
        Command::Endpoint(EndpointCommand::Attach(args)) => session.attach(args).await,
        Command::Endpoint(EndpointCommand::Detach {
            endpoint,
            local,
            interface,
        }) => {
            let action = if local || interface.is_some() {
                "release"
            } else {
                "detach"
            };
            let path = format!("/v1/endpoints/{endpoint}/{action}");
            let answer: Detached = session.client.post(&path, &Release { interface }).await?;
            session.show(&answer, tables::detached)
        }
        Command::Drops(args) if args.watch => watch::drops(&session.client, session.output, session.out).await,
        Command::Trace(args) => session.trace(args).await,
        Command::Policy(command) => session.policy(command).await,
        Command::Flows(args) => session.flows(args).await,
        Command::Capture(args) => session.capture(args).await,
        Command::Console { port } => console::serve(session.client, port, session.out).await,
        Command::Drops(_) => session.drops().await,
        Command::Function(FunctionCommand::Load(args)) => session.load_function(args).await,
        Command::Function(FunctionCommand::Push { function, file }) => {
            let package = data_encoding::BASE64.encode(&package::read(&file)?);
            let push = Push {
                domain: function.domain.to_string(),
                name: function.name.to_string(),
                package,
            };
            let answer = session.client.post("/v1/packages", &push).await?;
            session.applied(answer, 0)
        }
        Command::Function(FunctionCommand::List) => {
            let answer: Vec<Function> = session.client.get("/v1/functions").await?;
            session.show(&answer, |functions| tables::functions(functions))
        }
        Command::Function(FunctionCommand::Remove { function }) => {
            let path = format!("/v1/functions/{function}");
            let answer: FunctionRemoved = session.client.delete(&path).await?;
            session.show(&answer, tables::function_removed)
        }
        Command::Node(NodeCommand::Remove { node, disown }) => {
            let ask = if disown { "?disown=true" } else { "" };
            let path = format!("/v1/nodes/{}{ask}", path_segment(&node));
            let answer: NodeRemoved = session.client.delete(&path).await?;
            session.show(&answer, |removed| {
                format!(
                    "node {} ({}) is out of the cluster; its ID cannot be reused",
                    removed.name, removed.id
                )
            })?;
            session.warn(&answer.warnings)
        }
        Command::Node(NodeCommand::Drain { node }) => drain(&mut session, &node, "drain").await,
        Command::Node(NodeCommand::Undrain { node }) => drain(&mut session, &node, "undrain").await,
        Command::Anchor(command) => {
            let answer = anchor::run(&session.client, command).await?;
            session.show(&answer, anchor::table)
        }
        Command::Ca(CaCommand::Show) => {
            let answer = ca::show(&session.client).await?;
            session.show(&answer, ca::table)
        }
        Command::Ca(CaCommand::Rotate(args)) => {
            let answer = ca::rotate(&session.client, &args).await?;
            session.show(&answer, ca::table)
        }
        Command::Ca(CaCommand::Export(args)) => {
            let made = ca::export(&session.client, &args).await?;
            session.show(&made, ca::Exported::text)
        }
        Command::Quarantine(QuarantineCommand::List) => {
            let answer: Vec<Quarantined> = session.client.get("/v1/quarantine").await?;
            session.show(&answer, |held| quarantine::table(held))
        }
        Command::Quarantine(QuarantineCommand::Release { domain }) => {
            let answer: Released = session.client.delete(&format!("/v1/quarantine/{domain}")).await?;
            session.show(&answer, quarantine::released)
        }
        Command::Cluster(ClusterCommand::Recover { yes, token }) => {
            let request = Recover { confirm: yes, token };
            let answer = session.client.post("/v1/cluster/recover", &request).await?;
            session.show(&answer, |recovered| match request.token {
                Some(_) => "This node is a member of the recovered cluster.".to_owned(),
                None => cluster::recovery(recovered),
            })
        }
        Command::Cluster(ClusterCommand::Upgrade { finish }) => {
            let answer = cluster::upgrade(&session.client, finish).await?;
            session.show(&answer, cluster::table)
        }
        Command::Encryption(command) => {
            let answer = encryption::run(&session.client, command).await?;
            session.show(&answer, encryption::table)
        }
        Command::Token(TokenCommand::Create { uses, ttl }) => {
            let answer: Token = session
                .client
                .post(
                    "/v1/tokens",
                    &TokenRequest {
                        uses,
                        ttl_s: ttl.as_secs(),
                    },
                )
                .await?;
            session.show(&answer, |token| token.token.clone())
        }
        Command::Token(TokenCommand::List) => {
            let tokens: Vec<TokenInfo> = session.client.get("/v1/tokens").await?;
            let row = |token: &TokenInfo| vec![token.id.clone(), token.uses_left.to_string(), token.expires.clone()];
            session.show(&tokens, |tokens| {
                tables::grid(&["ID", "USES LEFT", "EXPIRES"], tokens.iter().map(row))
            })
        }
        Command::Token(TokenCommand::Revoke { id }) => {
            let token: TokenInfo = session
                .client
                .delete(&format!("/v1/tokens/{}", path_segment(&id)))
                .await?;
            session.show(&token, |token| format!("token {} revoked", token.id))
        }
        Command::User(UserCommand::List) => {
            let users: Vec<UserInfo> = session.client.get("/v1/users").await?;
            session.show(&users, |it| user::table(it))
        }
        Command::User(UserCommand::Revoke { name }) => {
            let listed: Vec<UserInfo> = session.client.get("/v1/users").await?;
            // Certificates from before cluster version 6 are not listed, so the name is revoked in any case.
            let answer: UserRevoked = session.client.delete(&format!("/v1/users/{name}")).await?;
            if listed.iter().all(|user| user.name != answer.name) {
                return Err(Problem::Api(fabric_client::types::error::ApiError::not_found(format!(
                    "there is no user {name} in `fabricctl user list`; any certificate of that name from before cluster version 6 is revoked"
                ))));
            }
            session.show(&answer, |it| format!("user {} revoked", it.name))?;
            session.warn(&answer.warnings)
        }
        Command::User(UserCommand::Create(args)) => session.issue(args, Issue::Create).await,
        Command::User(UserCommand::Renew { name, ttl, out, force }) => {
            let args = UserArgs {
                name,
                role: None,
                domains: Vec::new(),
                ttl: ttl.unwrap_or(Duration::from_secs(UserRequest::default().ttl_s)),
                out,
                force,
            };
            session
                .issue(
                    args,
                    Issue::Renew {
                        keep_ttl: ttl.is_none(),
                    },
                )
                .await
        }
        // Handled above, because they need no daemon.
        Command::Completions { .. }
        | Command::Man { .. }
        | Command::Explain { .. }
        | Command::Function(FunctionCommand::Package(_)) => Ok(()),
    }
}

/// The node ID of the daemon that listens on a socket.
pub async fn node_id_at_socket(socket: &Path) -> Result<String, Problem> {
    let client = Client::new(Api::Unix(socket.to_owned()), None)?;
    let status: Status = client.status().await?;
    Ok(status.node.id)
}

/// Asks the daemon on a socket to remove its node from the cluster.
pub async fn leave(socket: &Path) -> Result<NodeRemoved, Problem> {
    let client = Client::new(Api::Unix(socket.to_owned()), None)?;
    Ok(client.post("/v1/leave", &serde_json::json!({})).await?)
}

struct Session<'a, O, E> {
    client: Client,
    output: Output,
    no_headers: bool,
    out: &'a mut O,
    err: &'a mut E,
}

impl<O: Write, E: Write> Session<'_, O, E> {
    async fn status(&mut self) -> Result<(), Problem> {
        let answer: Status = self.client.status().await?;
        self.show(&answer, tables::status)
    }

    async fn peers(&mut self) -> Result<(), Problem> {
        let answer: Vec<Peer> = self.client.peers().await?;
        self.show(&answer, |peers| tables::peers(peers))
    }

    async fn drops(&mut self) -> Result<(), Problem> {
        let answer: Vec<Drop> = self.client.get("/v1/drops").await?;
        self.show(&answer, |drops| tables::drops(drops))
    }

    fn applied(&mut self, answer: Applied, replicas: usize) -> Result<(), Problem> {
        self.show(&answer, tables::applied)?;
        self.warn(&answer.warnings)?;
        check_replicas(replicas, answer.replicated)?;
        match answer.programmed {
            Some(programmed) if !programmed.pending.is_empty() => {
                Err(Problem::NotInForce(programmed.pending.join(", ")))
            }
            _ => Ok(()),
        }
    }

    async fn attach(&mut self, args: AttachArgs) -> Result<(), Problem> {
        let path = format!("/v1/endpoints/{}/attach", args.endpoint);
        let how = Attach {
            netns: args.netns,
            ifname: args.ifname,
            interface: args.interface,
            host: args.host,
            standby: args.standby,
        };
        let answer: Attached = self.client.post(&path, &how).await?;
        self.show(&answer, tables::attached)?;
        self.warn(&answer.warnings)
    }

    async fn issue(&mut self, args: UserArgs, issue: Issue) -> Result<(), Problem> {
        let created = user::create(&self.client, args, issue).await?;
        self.show(&created, Created::text)?;
        self.warn(&created.warnings)
    }

    async fn load_function(&mut self, args: FunctionArgs) -> Result<(), Problem> {
        let load = FunctionLoad {
            domain: args.function.domain.to_string(),
            name: args.function.name.to_string(),
            hook: args.hook,
            fail: args.fail,
            // The daemon has a different working directory.
            path: std::path::absolute(args.file)?,
        };
        let answer: Function = self.client.post("/v1/functions", &load).await?;
        self.show(&answer, |function| tables::functions(std::slice::from_ref(function)))
    }

    fn show<T: serde::Serialize>(&mut self, value: &T, table: impl FnOnce(&T) -> String) -> Result<(), Problem> {
        show(self.out, self.output, value, |value| match self.no_headers {
            true => tables::without_headers(&table(value)),
            false => table(value),
        })
    }

    fn warn(&mut self, warnings: &[String]) -> Result<(), Problem> {
        for warning in warnings {
            writeln!(self.err, "fabricctl: warning: {}", escape(warning))?;
        }
        Ok(())
    }
}

fn dry_run(lines: &str) -> String {
    lines.replace('\n', " (dry run)\n")
}

fn list_path(kind: Kind, domain: Option<&Label>) -> String {
    match domain {
        Some(domain) => format!("/v1/domains/{domain}/{}", kind),
        None => format!("/v1/objects/{}", kind),
    }
}

/// The `replicas` query parameter. It is omitted if 0, because daemons of earlier releases reject it.
fn replicas_parameter(before: char, wanted: usize) -> String {
    match wanted {
        0 => String::new(),
        wanted => format!("{before}replicas={wanted}"),
    }
}

/// Fails if fewer than `wanted` other nodes have the change on disk. A daemon of an earlier release does not wait for
/// replicas and omits `replicated`, which counts as 0.
fn check_replicas(wanted: usize, replicated: Option<Replicated>) -> Result<(), Problem> {
    let have = replicated.map_or(0, |replicated| replicated.have);
    match have < wanted {
        true => Err(Problem::FewReplicas { wanted, have }),
        false => Ok(()),
    }
}

/// The API path of an object. A Domain object is its own domain.
fn object_path(object: &NamedArgs) -> Result<String, Problem> {
    let domain = match (&object.domain, object.kind) {
        (Some(domain), Kind::Domain) if *domain != object.name => return Err(Problem::OtherDomain),
        (Some(domain), _) => domain,
        (None, Kind::Domain) => &object.name,
        (None, _) => return Err(Problem::NoDomain),
    };
    Ok(format!("/v1/domains/{domain}/{}/{}", object.kind, object.name))
}

async fn drain(session: &mut Session<'_, impl Write, impl Write>, node: &str, verb: &str) -> Result<(), Problem> {
    let answer: NodeDrained = session
        .client
        .post(&format!("/v1/nodes/{}/{verb}", path_segment(node)), &())
        .await?;
    session.show(&answer, |it| format!("node {} {verb}ed", it.name))?;
    session.warn(&answer.warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_path_needs_domain_except_for_domain_objects() {
        let label = |text: &str| text.parse::<Label>().expect("a label");
        for (kind, domain, expected) in [
            (Kind::Domain, None, Ok("/v1/domains/red/domain/red")),
            (Kind::Domain, Some("red"), Ok("/v1/domains/red/domain/red")),
            (Kind::Domain, Some("blue"), Err(2)),
            (Kind::Network, Some("blue"), Ok("/v1/domains/blue/network/red")),
            (Kind::Network, None, Err(2)),
        ] {
            let object = NamedArgs {
                kind,
                name: label("red"),
                domain: domain.map(label),
            };
            let path = object_path(&object).map_err(|problem| problem.exit().code());
            assert_eq!(
                path.map(|path| path.to_lowercase()),
                expected.map(str::to_owned),
                "{kind} {domain:?}"
            );
        }
    }
}
