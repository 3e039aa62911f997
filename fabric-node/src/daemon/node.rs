//! The running node's [`Backend`], which dispatches each API request to the module that implements it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use datapath::Reader;
use futures::stream::BoxStream;
use membership::id::Label;
use membership::service::TokenError;
use overlay::object::Kind;

use crate::api::backend::{Author, Backend, ChangedDomains, Chunks};
use crate::api::disconnect::unless_client_leaves;
use crate::api::types::anchors::Anchors;
use crate::api::types::ca::{Ca, CaRotate};
use crate::api::types::chain::Push;
use crate::api::types::changes::{Conflicts, Diff, History, Resolved, RolledBack};
use crate::api::types::encryption::ClusterEncryption;
use crate::api::types::error::ApiError;
use crate::api::types::moment::Moment;
use crate::api::types::nodes::{NodeDrained, NodeRemoved, NodeSummary};
use crate::api::types::observe::{CaptureRequest, Flows, FlowsQuery, PathMatrix, Trace, TraceQuery};
use crate::api::types::quarantine::{Quarantined, Released};
use crate::api::types::recovery::{Recover, Recovered};
use crate::api::types::traffic::{PastTraffic, PeriodQuery, Proposal, ProposalQuery, UnusedRules};
use crate::api::types::upgrade::Upgrade;
use crate::api::types::version::{Precondition, Version};
use crate::api::types::{
    Applied, Apply, Attach, Attached, DeleteQuery, Deleted, Detached, Drop, Function, FunctionLoad, FunctionRemoved,
    NodeIdentity, Object, Peer, Progress, Release, RemoveQuery, Status, Token, TokenInfo, TokenRequest,
    UserCertificate, UserInfo, UserRequest, UserRevoked,
};
use crate::cluster::{anchors, ca, recovery, upgrade, users};
use crate::display::name_nodes;
use crate::endpoint::local::LocalEndpoints;
use crate::endpoint::{address_inheritance, address_transfer, attach, detach};
use crate::function;
use crate::gateway;
use crate::metrics::{Scrape, WorkMetrics};
use crate::objects::store::ObjectStore;
use crate::objects::{apply, backup, conflicts, delete, functions, history, read, rollback, watch};
use crate::observe::{self, Agent};
use crate::reconcile::Handle;
use crate::reconcile::gateways::reports;
use crate::reconcile::views::ViewReader;
use crate::status::encryption;
use crate::status::sources::StatusSources;
use crate::status::{quarantined, report};

/// The running node.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) views: ViewReader,
    pub(super) reconcile: Handle,
    pub(super) objects: ObjectStore,
    pub(super) endpoints: Arc<LocalEndpoints>,
    pub(super) status: Arc<StatusSources>,
    pub(super) agent: Arc<Agent>,
    /// The reconciler's metrics.
    pub(super) work: WorkMetrics,
}

impl Node {
    /// Adds the status that does not come from the objects' records.
    async fn complete_status(&self, kind: Kind, objects: &mut [Object], max_age: Duration) {
        gateway::status::complete(&self.objects.context, kind, objects, max_age).await;
        function::status::add_step_status(&self.objects.context, kind, objects).await;
        read::add_resolver_conditions(&self.objects, kind, objects);
        encryption::add_conditions(&self.status, kind, objects);
        let names = self.views.node_names();
        for object in objects {
            name_nodes(&mut object.status.conditions, &names);
        }
    }
}

#[async_trait]
impl Backend for Node {
    async fn status(&self) -> Result<Status, ApiError> {
        let (datapath, audits) = (
            self.reconcile.read(|reader| Ok(reader.status()))?,
            self.reconcile.read(Reader::audits)?,
        );
        Ok(report::status(&self.status, datapath, audits))
    }

    async fn identity(&self) -> Result<NodeIdentity, ApiError> {
        Ok(NodeIdentity {
            id: self.views.membership.id().to_string(),
            name: self.views.node_name(),
            cluster_version: Some(self.views.membership.upgrade().agreed),
        })
    }

    async fn nodes(&self) -> Vec<NodeSummary> {
        crate::status::fleet::summaries(&self.objects.context).await
    }

    async fn peers(&self) -> Result<Vec<Peer>, ApiError> {
        Ok(report::all_peers(&self.status))
    }

    async fn drops(&self) -> Result<Vec<Drop>, ApiError> {
        Ok(report::drops(self.reconcile.read(Reader::drops)?))
    }

    async fn metrics(&self) -> Result<String, ApiError> {
        let (status, drops) = (self.status().await?, self.drops().await?);
        let connections = self.reconcile.read(Reader::connections_by_domain)?;
        let domains = self.views.domains();
        let scrape = Scrape {
            quotas: observe::usage::all_quotas(&self.views.catalogue(&domains), domains, &connections),
            status,
            drops,
            peers: report::all_peers(&self.status),
            users: users::latest(&self.views),
            records: self.views.record_counts(),
            steps: self.reconcile.with_datapath(|it| it.steps()).await?,
            gateways: reports(&self.reconcile),
            edges: self
                .reconcile
                .directory
                .read()
                .domains
                .iter()
                .map(|(name, it)| (name.clone(), it.edge.clone()))
                .collect(),
        };
        scrape
            .text(&self.work)
            .map_err(|error| ApiError::internal(error.to_string()))
    }

    async fn push(&self, author: &Author, push: Push) -> Result<Applied, ApiError> {
        function::push::push(&self.objects, author, push).await
    }

    async fn functions(&self) -> Result<Vec<Function>, ApiError> {
        functions::list(&self.reconcile).await
    }

    async fn load_function(&self, author: &Author, load: FunctionLoad) -> Result<Function, ApiError> {
        tracing::info!(%author, domain = %load.domain, function = %load.name, path = %load.path.display(), "load");
        functions::load(&self.reconcile, load).await
    }

    async fn remove_function(
        &self,
        author: &Author,
        domain: &Label,
        name: &Label,
    ) -> Result<FunctionRemoved, ApiError> {
        tracing::info!(%author, %domain, function = %name, "remove");
        functions::remove(&self.reconcile, domain, name).await
    }

    async fn list(&self, kind: Kind, domain: Option<&Label>) -> Result<Vec<Object>, ApiError> {
        let mut objects = read::list(&self.objects, kind, domain)?;
        self.complete_status(kind, &mut objects, Duration::ZERO).await;
        Ok(objects)
    }

    async fn list_cached(
        &self,
        kind: Kind,
        domain: &Label,
        names: Option<&BTreeSet<Label>>,
    ) -> Result<Vec<Object>, ApiError> {
        let mut objects = read::list_named(&self.objects, kind, Some(domain), names)?;
        self.complete_status(kind, &mut objects, Duration::from_secs(1)).await;
        Ok(objects)
    }

    fn changed_domains(&self) -> Result<BoxStream<'static, ChangedDomains>, ApiError> {
        Ok(watch::changed_domains(&self.objects.context))
    }

    async fn describe(&self, kind: Kind, domain: &Label, name: &Label, programmed: bool) -> Result<Object, ApiError> {
        let mut object = read::describe(&self.objects, kind, domain, name, programmed).await?;
        self.complete_status(kind, std::slice::from_mut(&mut object), Duration::ZERO)
            .await;
        if kind == Kind::Domain && self.objects.membership.upgrade().agreed >= 7 {
            self.agent
                .add_usage(domain, &self.objects.context.hosts(domain), &mut object.status)
                .await;
        }
        Ok(object)
    }

    async fn apply(
        &self,
        author: &Author,
        request: Apply,
        only_if: Option<Precondition>,
        replicas: usize,
    ) -> Result<Applied, ApiError> {
        if !request.dry_run && request.objects.iter().any(|it| it["spec"]["container"].is_object()) {
            // A restarted container needs its predecessor's name and addresses.
            crate::objects::containers::delete_ended(&self.objects, |domain| {
                request.objects.iter().any(|object| object["domain"] == domain.as_str())
            })
            .await;
        }
        let since = request.since.clone();
        if since.is_some() && !request.dry_run {
            return Err(ApiError::bad_request("since needs dry_run"));
        }
        let (mut applied, unwritten) = apply::apply(&self.objects, author, request, only_if, replicas).await?;
        if let Some(since) = since {
            let denied = observe::history::denied(&self.agent, &unwritten, &since, &mut applied.warnings);
            applied.denied = Some(unless_client_leaves(denied).await??);
        }
        let mut cut = Flows::default();
        for (domain, writes) in unwritten {
            unless_client_leaves(observe::what_if::add_broken_connections(
                &self.agent,
                &domain,
                writes,
                &mut cut,
            ))
            .await??;
        }
        Ok(Applied {
            cut: Some(cut).filter(|it| *it != Flows::default()),
            ..applied
        })
    }

    async fn trace(&self, domain: &Label, query: TraceQuery) -> Result<Trace, ApiError> {
        observe::trace::trace(&self.agent, &self.objects.context, domain, query).await
    }

    async fn flows(&self, domain: &Label, query: FlowsQuery) -> Result<Flows, ApiError> {
        observe::flows::list(&self.agent, domain, query).await
    }

    async fn traffic(&self, domain: &Label, query: PeriodQuery) -> Result<PastTraffic, ApiError> {
        observe::history::traffic(&self.agent, domain, query).await
    }

    async fn proposal(&self, domain: &Label, query: ProposalQuery) -> Result<Proposal, ApiError> {
        observe::history::proposal(&self.agent, domain, query).await
    }

    async fn unused_rules(&self, domain: &Label, query: PeriodQuery) -> Result<UnusedRules, ApiError> {
        observe::history::unused_rules(&self.agent, domain, query).await
    }

    async fn capture(
        &self,
        author: &Author,
        domain: &Label,
        request: CaptureRequest,
    ) -> Result<BoxStream<'static, Vec<u8>>, ApiError> {
        tracing::info!(%author, %domain, endpoint = request.endpoint, "capture");
        observe::capture::start(&self.agent, domain, request).await
    }

    async fn paths(&self) -> Result<PathMatrix, ApiError> {
        Ok(self.agent.path_matrix().await)
    }

    async fn encryption(&self) -> Result<ClusterEncryption, ApiError> {
        let matrix = self.agent.path_matrix().await;
        Ok(encryption::Report::read(&self.status).cluster(matrix))
    }

    async fn rotate_keys(&self, author: &Author) -> Result<(), ApiError> {
        tracing::info!(%author, "rotate the tunnel keys");
        self.reconcile.rotate_keys().await
    }

    async fn delete(
        &self,
        author: &Author,
        (kind, domain, name): (Kind, &Label, &Label),
        ask: DeleteQuery,
        only_if: Option<Precondition>,
    ) -> Result<Deleted, ApiError> {
        let object = delete::ObjectRef { kind, domain, name };
        let (mut deleted, unwritten) = delete::delete(&self.objects, author, &object, ask, only_if).await?;
        if ask.connections && !unwritten.is_empty() {
            let (writes, mut cut) = (unwritten.into_iter().map(|key| (key, None)).collect(), Flows::default());
            observe::what_if::add_broken_connections(&self.agent, domain, writes, &mut cut).await?;
            deleted.cut = Some(cut).filter(|it| *it != Flows::default());
        }
        Ok(deleted)
    }

    async fn history(
        &self,
        domain: &Label,
        kind: Option<Kind>,
        name: Option<&Label>,
        limit: usize,
    ) -> Result<History, ApiError> {
        history::history(&self.views, domain, (kind, name), limit).await
    }

    async fn diff(&self, domain: &Label, at: Moment) -> Result<Diff, ApiError> {
        history::diff(&self.views, domain, &at).await
    }

    async fn rollback(
        &self,
        author: &Author,
        domain: &Label,
        to: Moment,
        dry_run: bool,
    ) -> Result<RolledBack, ApiError> {
        rollback::rollback(&self.objects, &self.endpoints, author, domain, &to, dry_run).await
    }

    async fn backup(&self) -> Result<Chunks, ApiError> {
        backup::backup(&self.views, &self.objects.context.packages, &self.endpoints.quarantine)
    }

    async fn conflicts(&self, domain: Option<&Label>) -> Result<Conflicts, ApiError> {
        conflicts::list(&self.objects, domain).await
    }

    async fn resolve(
        &self,
        author: &Author,
        object: (Kind, &Label, &Label),
        take: Version,
        only_if: Option<Precondition>,
    ) -> Result<Resolved, ApiError> {
        conflicts::resolve(&self.objects, author, object, take, only_if).await
    }

    async fn attach(&self, author: &Author, domain: &Label, name: &Label, how: Attach) -> Result<Attached, ApiError> {
        tracing::info!(author = %author, %domain, endpoint = %name, "attach");
        attach::attach(&self.endpoints, domain, name, how).await
    }

    async fn detach(&self, author: &Author, domain: &Label, name: &Label) -> Result<Detached, ApiError> {
        tracing::info!(author = %author, %domain, endpoint = %name, "detach");
        detach::detach(&self.endpoints, domain, name).await
    }

    async fn release_endpoint(
        &self,
        author: &Author,
        domain: &Label,
        name: &Label,
        only: Release,
    ) -> Result<Detached, ApiError> {
        tracing::info!(author = %author, %domain, endpoint = %name, "release");
        detach::release(&self.endpoints, domain, name, &only).await
    }

    async fn token(&self, author: &Author, request: TokenRequest) -> Result<Token, ApiError> {
        let ttl = Duration::from_secs(request.ttl_s);
        tracing::info!(author = %author, uses = request.uses, ttl_s = request.ttl_s, "a join token is made");
        let made = self.views.membership.create_token(request.uses, ttl).await;
        let token = made.map_err(|error| token_error(&error, &self.views))?;
        Ok(Token { token })
    }

    async fn tokens(&self) -> Result<Vec<TokenInfo>, ApiError> {
        let tokens = self
            .views
            .membership
            .tokens()
            .await
            .map_err(|error| token_error(&error, &self.views))?;
        Ok(Vec::from_iter(tokens.into_iter().map(|token| TokenInfo {
            id: token.id,
            uses_left: token.uses_left,
            expires: users::rfc3339(token.expires),
        })))
    }

    async fn revoke_token(&self, author: &Author, id: String) -> Result<(), ApiError> {
        tracing::info!(%author, id, "revoke a join token");
        self.views
            .membership
            .revoke_token(id)
            .await
            .map_err(|error| token_error(&error, &self.views))
    }

    async fn anchors(&self) -> Result<Anchors, ApiError> {
        Ok(anchors::list(&self.views))
    }

    async fn add_anchor(&self, author: &Author, node: &str) -> Result<Anchors, ApiError> {
        tracing::info!(%author, node, "add an anchor");
        anchors::add(&self.views, node).await
    }

    async fn drop_anchor(&self, author: &Author, node: &str) -> Result<Anchors, ApiError> {
        tracing::info!(%author, node, "remove an anchor");
        anchors::remove(&self.views, node).await
    }

    async fn ca(&self) -> Result<Ca, ApiError> {
        ca::show(&self.views)
    }

    async fn rotate_ca(&self, author: &Author, asked: CaRotate) -> Result<Ca, ApiError> {
        tracing::info!(%author, step = ?asked.step, force = asked.force, "rotate the CA");
        ca::rotate(&self.views, &asked).await
    }

    async fn remove_node(&self, author: &Author, node: &str, ask: RemoveQuery) -> Result<NodeRemoved, ApiError> {
        tracing::info!(%author, node, disown = ask.disown, "remove a node");
        if ask.disown {
            return anchors::remove_node(&self.views, node, ask).await;
        }
        let (mut names, mut claims, mut warnings) = (self.views.node_names().into_iter(), Vec::new(), Vec::new());
        if let Some((id, _)) = names.find(|(id, name)| [id.as_str(), name.as_str()].contains(&node)) {
            address_transfer::wait_until_independent_of(&self.views, id).await;
            match id == self.views.membership.id() {
                true => warnings = address_inheritance::hand_over(&self.endpoints).await,
                false => claims = address_inheritance::claims(&self.endpoints, id),
            }
        }
        // The removal must not invalidate a write that only etcd has.
        self.objects.etcd.catch_up().await?;
        let mut removed = anchors::remove_node(&self.views, node, ask).await?;
        warnings.extend(address_inheritance::inherit(self.endpoints.clone(), claims).await);
        removed.warnings.extend(warnings);
        Ok(removed)
    }

    async fn drain(&self, author: &Author, node: &str, drained: bool) -> Result<NodeDrained, ApiError> {
        tracing::info!(%author, node, drained, "set the drain flag");
        gateway::failover::drain(&self.endpoints, node, drained).await
    }

    async fn leave(&self, author: &Author) -> Result<NodeRemoved, ApiError> {
        tracing::info!(%author, "leave the cluster");
        address_transfer::wait_until_independent_of(&self.views, self.views.membership.id()).await;
        let warnings = address_inheritance::hand_over(&self.endpoints).await;
        let mut removed = anchors::leave(&self.views).await?;
        removed.warnings.extend(warnings);
        Ok(removed)
    }

    async fn quarantine(&self) -> Result<Vec<Quarantined>, ApiError> {
        Ok(quarantined::list(&self.status))
    }

    async fn release(&self, author: &Author, domain: &Label) -> Result<Released, ApiError> {
        tracing::info!(%author, %domain, "release from quarantine");
        quarantined::release(&self.status, domain)
    }

    async fn upgrade(&self) -> Result<Upgrade, ApiError> {
        Ok(upgrade::show(&self.views))
    }

    async fn finish_upgrade(&self, author: &Author) -> Result<Upgrade, ApiError> {
        tracing::info!(%author, "agree on the next wire version");
        upgrade::finish(&self.views).await
    }

    async fn recover(&self, author: &Author, request: Recover) -> Result<Recovered, ApiError> {
        tracing::info!(%author, ?request, "cluster recovery");
        recovery::recover(&self.endpoints, request).await
    }

    fn users(&self) -> Vec<UserInfo> {
        users::list(&self.views)
    }

    async fn revoke(&self, author: &Author, name: &Label) -> Result<UserRevoked, ApiError> {
        tracing::info!(%author, user = %name, "revoke certificates");
        users::revoke(&self.objects.context, author, name).await
    }

    fn is_revoked(&self, name: &Label, certificate: &[u8]) -> bool {
        users::is_revoked(&self.views, name, certificate)
    }

    fn progress(&self, id: u32) -> Progress {
        self.objects.progress.get(id)
    }

    async fn user(&self, author: &Author, name: &Label, request: UserRequest) -> Result<UserCertificate, ApiError> {
        let made = users::issue(&self.views, author, name, &request).await?;
        tracing::info!(%author, user = %name, until = %made.not_after, "a user's certificate was made");
        Ok(made)
    }
}

fn token_error(error: &TokenError, views: &ViewReader) -> ApiError {
    match error {
        TokenError::NotAnchor(nodes) => anchors::needs_anchor(views, &error.to_string(), nodes),
        TokenError::Superseded(_) => ApiError::refused(error.to_string()),
        TokenError::NoKey => ApiError::try_again(error.to_string()),
        TokenError::Store(_) => ApiError::internal(error.to_string()),
        TokenError::Invalid(_) => ApiError::bad_request(error.to_string()),
    }
}
