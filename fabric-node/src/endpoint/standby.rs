//! Standby ports: ports prepared on the destination host of a VM's live migration. Hypervisors have no hook for the
//! moment when the VM switches hosts, so its first frame on the standby port moves the endpoint. QEMU sends no frame
//! until the VM runs on the destination.

use std::sync::Arc;
use std::time::Duration;

use membership::id::{Label, Scope};
use membership::service::FactWrite;
use overlay::fact::{Binding, Content as _};
use overlay::view::workload::Standby;
use tokio::time::Instant;

use super::attach::{self, Cause, LOCAL_TIMEOUT};
use super::local::LocalEndpoints;
use super::{binding, detach, placement};
use crate::api::types::error::ApiError;
use crate::api::types::{Attached, Release};
use crate::reconcile::directory::{Directory, Workload};

/// Prepares this host for a VM's live migration: programs a standby port and the domain's tables, but does not move the
/// endpoint here yet.
pub(super) async fn prepare(
    local: &LocalEndpoints,
    domain: &Label,
    name: &Label,
    binding: Binding,
) -> Result<Attached, ApiError> {
    let interface = match &binding {
        Binding::Interface { name } => Some(name.clone()),
        Binding::Subport { .. } => None,
        _ => return Err(ApiError::bad_request("standby requires interface")),
    };
    local.require_workload_facts()?;
    let guard = placement::lock(local, domain, name, &binding).await;
    let view = placement::check(local, domain, name, &binding)?;
    match view.endpoints[name]
        .attachment
        .as_ref()
        .filter(|(host, _)| *host == local.membership.id())
    {
        Some((_, here)) if here.binding == binding => {
            return attach::describe_port(local, &view, name, interface.unwrap_or_default());
        }
        Some((_, here)) => {
            return Err(ApiError::refused(format!(
                "{domain}/{name} is already attached on this host, to {}",
                binding::describe(&here.binding)
            )));
        }
        None => {}
    }
    let write = FactWrite {
        key: Standby::key(name),
        body: Some(Standby { binding }.encode()?),
    };
    local
        .membership
        .write_facts(Scope::Domain(domain.clone()), vec![write])
        .await?;
    drop(guard);
    if let Err(error) = attach::wait_for_port(local, domain, name, Instant::now() + LOCAL_TIMEOUT).await {
        detach::release(local, domain, name, &Release { interface }).await?;
        return Err(error);
    }
    local.precopies.start(domain, name);
    attach::describe_port(local, &view, name, interface.unwrap_or_default())
}

/// The ports that move together with one: its parent and all subports.
pub(crate) fn whole_trunk(directory: &Directory, workload: &Workload) -> Vec<Arc<Workload>> {
    fn parent(workload: &Workload) -> (&Label, &Label) {
        match &workload.port.binding {
            Binding::Subport { domain, trunk } => (domain, &trunk.parent),
            _ => (&workload.domain, &workload.name),
        }
    }
    let content = directory.read();
    content
        .workloads
        .values()
        .filter(|other| parent(other) == parent(workload))
        .cloned()
        .collect()
}

/// Completes a live migration: moves the endpoint to this host once the VM has sent a frame on its standby port.
pub(crate) async fn activate(local: Arc<LocalEndpoints>, workload: Arc<Workload>) {
    let Workload { domain, name, port, .. } = &*workload;
    let started = Instant::now();
    match attach::bind(&local, domain, name, port.binding.clone(), Cause::Cutover).await {
        Ok(_) => tracing::info!(%domain, endpoint = %name, took = ?started.elapsed(), "migrated here"),
        Err(error) => {
            tracing::warn!(%domain, endpoint = %name, error = error.message, "cannot complete the migration");
            // Wait a second, so that the VM's next frames do not retry the failed move at once.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}
