//! Claims this host's tunnel addresses from the anchors, so that no other host can use them, and releases former ones.
//!
//! Tunnels do not wait for the claims: a host publishes its tunnel endpoint (VTEP) at once, and claims the addresses
//! when a quorum of anchors is reachable.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use membership::id::Scope;
use membership::service::{FactWrite, Membership, WriteError};
use overlay::address::tunnel_claim_key;
use overlay::fact::{Content as _, FactKind, TunnelClaim, Vtep};

use super::address_release::confirm_own_facts;
use super::local::LocalEndpoints;
use crate::reconcile::views::ViewReader;

/// Claims this host's current tunnel addresses and releases its former ones. Firm claims are checked only with
/// `verify`, because that reads every host's addresses and verifies signatures.
pub(crate) async fn scan(local: &LocalEndpoints, verify: bool) -> Result<(), WriteError> {
    let membership = &local.membership;
    let Some(own) = TunnelAddresses::read(membership) else {
        return Ok(());
    };
    own.withdraw_obsolete(membership).await?;
    let anchors = membership.cluster().anchors;
    let is_firm = |address: &IpAddr| {
        own.claims
            .get(&tunnel_claim_key(*address))
            .is_some_and(|it| it.claim.is_firm(&anchors))
    };
    if verify || !own.addresses.iter().all(is_firm) {
        own.claim(membership, &local.views).await?;
    }
    free(local).await
}

/// The tunnel addresses that this host publishes, and its published claims to hold them exclusively.
#[derive(Debug)]
struct TunnelAddresses {
    /// The addresses that this host currently publishes for its tunnel endpoint (VTEP).
    addresses: BTreeSet<IpAddr>,
    /// This host's published claims on tunnel addresses, indexed by the key that names the address to the anchors.
    claims: BTreeMap<String, TunnelClaim>,
}

impl TunnelAddresses {
    /// Reads this host's tunnel addresses and claims from its facts. `None` until it has published its tunnel endpoint
    /// (VTEP), because without that it cannot tell which claims are obsolete.
    fn read(membership: &Membership) -> Option<Self> {
        let here = membership.id();
        membership.read(|replica| {
            let vtep = replica.fact(&Scope::System, here, &Vtep::key())?;
            let vtep = Vtep::decode(vtep.body.as_ref()?).ok()?;
            let facts = replica.facts_from(&Scope::System, here);
            let claims = facts.filter(|fact| FactKind::TunnelClaim.matches(&fact.key));
            let claims = claims.filter_map(|fact| TunnelClaim::decode(fact.body.as_ref()?).ok());
            Some(Self {
                addresses: vtep.addresses().collect(),
                claims: claims.map(|claim| (tunnel_claim_key(claim.address), claim)).collect(),
            })
        })
    }

    /// Withdraws this host's claims, granted or not, on the tunnel addresses that it has stopped using.
    async fn withdraw_obsolete(&self, membership: &Membership) -> Result<(), WriteError> {
        let has: BTreeSet<String> = self.addresses.iter().copied().map(tunnel_claim_key).collect();
        let held = membership.keys_held().await?.into_iter();
        let held = held.filter_map(if_tunnel_claim);
        let known: BTreeSet<String> = held.chain(self.claims.keys().cloned()).collect();
        for key in known.difference(&has) {
            if let Some(claim) = self.claims.get(key) {
                let write = FactWrite {
                    key: claim.key(),
                    body: None,
                };
                membership.write_facts(Scope::System, vec![write]).await?;
            }
            membership.begin_release(&Scope::System, key).await?;
            tracing::info!(key, "released: this host does not have this tunnel address");
        }
        Ok(())
    }

    /// Claims this host's tunnel addresses from the anchors. Does nothing without a quorum, because the requests would
    /// time out. Also does nothing while another host holds one of the addresses, so that a misconfigured host cannot
    /// take that address over.
    async fn claim(&self, membership: &Membership, view_reader: &ViewReader) -> Result<(), WriteError> {
        let has_tunnel_end = view_reader.vteps().hosts.contains_key(&membership.id());
        if !has_tunnel_end || !membership.is_quorum_reachable() {
            return Ok(());
        }
        for &address in &self.addresses {
            let key = tunnel_claim_key(address);
            let claim = match membership.claim(Scope::System, &key).await {
                Ok(claim) => claim,
                Err(error) => {
                    tracing::debug!(%address, %error, "this tunnel address is not claimed yet");
                    continue;
                }
            };
            let tunnel_claim = TunnelClaim { address, claim };
            if self.claims.get(&key) == Some(&tunnel_claim) {
                continue;
            }
            match tunnel_claim.encode() {
                Ok(body) => {
                    let write = FactWrite {
                        key: tunnel_claim.key(),
                        body: Some(body),
                    };
                    membership.write_facts(Scope::System, vec![write]).await?;
                    tracing::info!(%address, "this host's tunnel address is claimed");
                }
                Err(error) => tracing::error!(%address, %error, "cannot publish a tunnel address claim"),
            }
        }
        Ok(())
    }
}

/// Returns `key` if it names a claim on a tunnel address, and `None` for any other kind of claim.
fn if_tunnel_claim((scope, key): (Scope, String)) -> Option<String> {
    let address = key.rsplit('/').next()?.parse::<IpAddr>().ok()?;
    (scope == Scope::System && key == tunnel_claim_key(address)).then_some(key)
}

/// Asks the anchors to free the tunnel addresses whose claims this host withdrew, once every reachable member has
/// received the withdrawal.
async fn free(local: &LocalEndpoints) -> Result<(), WriteError> {
    let given_up = local.membership.keys_being_released().await?.into_iter();
    let keys: Vec<String> = given_up.filter_map(if_tunnel_claim).collect();
    let members = || BTreeSet::from_iter(local.views.node_names().into_keys());
    if keys.is_empty()
        || !confirm_own_facts(local, &Scope::System, &members())
            .await
            .pending
            .is_empty()
    {
        return Ok(());
    }
    for key in keys {
        local.membership.free(&Scope::System, &key).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use membership::service::{Config, init};

    use membership::claim::Claim;

    use super::*;

    /// Starts a cluster of one node, which is therefore the only anchor.
    async fn single_node(dir: &tempfile::TempDir) -> Membership {
        let config = Config {
            data: dir.path().join("data"),
            listen: "127.0.0.1:0".parse().expect("an address"),
            advertise: Vec::new(),
            certificate_life: membership::pki::LEAF_LIFETIME,
            wire: membership::wire::Versions::SUPPORTED,
            intent: true,
        };
        let label = |text: &str| text.parse().expect("a name");
        init(&config, label("h1"), label("lab"))
            .await
            .expect("the cluster is initialized");
        let refuse = |_, _| -> futures::future::BoxFuture<'static, _> { Box::pin(async { Err("no".to_owned()) }) };
        Membership::start(config, Arc::new(refuse)).await.expect("started")
    }

    async fn publish_vtep(membership: &Membership, address: &str) {
        let vtep = Vtep {
            ipv4: Some(address.parse().expect("an address")),
            ipv6: None,
            port: 4789,
            underlay_mtu: 1500,
        };
        let write = FactWrite {
            key: Vtep::key(),
            body: Some(vtep.encode().expect("within the size limit")),
        };
        membership
            .write_facts(Scope::System, vec![write])
            .await
            .expect("the VTEP is published");
    }

    /// The tunnel addresses for which the node publishes a claim with valid signatures from the anchors.
    fn valid_claims(membership: &Membership) -> Vec<String> {
        let (own, cluster) = (
            TunnelAddresses::read(membership).expect("the VTEP is published"),
            membership.cluster(),
        );
        membership.read(|replica| {
            let claims = own.claims.values();
            let proof = |claim: &Claim| claim.verify(&cluster.anchors, replica.keyring(), cluster.id);
            let good = claims.filter(|claims| proof(&claims.claim).is_some());
            good.map(|claims| claims.address.to_string()).collect()
        })
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn claim_moves_to_the_new_tunnel_address_when_the_address_changes() {
        let dir = tempfile::tempdir().expect("a directory");
        let membership = single_node(&dir).await;
        let view_reader = ViewReader::new(membership.clone());
        assert!(TunnelAddresses::read(&membership).is_none(), "no VTEP is published yet");
        for address in ["192.0.2.1", "192.0.2.2"] {
            publish_vtep(&membership, address).await;
            let own = TunnelAddresses::read(&membership).expect("the VTEP is published");
            own.withdraw_obsolete(&membership).await.expect("written");
            assert_eq!(valid_claims(&membership), [""; 0], "the old claim is withdrawn");
            own.claim(&membership, &view_reader).await.expect("written");
            assert_eq!(valid_claims(&membership), [address]);
            assert!(view_reader.vteps().hosts.contains_key(&membership.id()));
        }
        let given_up = membership.keys_being_released().await.expect("read");
        assert_eq!(given_up, [(Scope::System, "tunnel/192.0.2.1".to_owned())]);
        membership.shutdown().await;
    }
}
