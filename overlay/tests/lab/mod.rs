//! Builds replica records from a readable YAML description of hosts, objects and facts.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use membership::claim::{Acknowledgement, Claim};
use membership::hlc::Stamp;
use membership::id::{Label, NodeId, Scope};
use membership::record::{Dot, Fact, Intent, Key, VersionVector};
use overlay::address::claim_key;
use overlay::fact::{AddressClaim, Attachment, Binding, Content, Detachment, Vtep};
use overlay::manifest;
use overlay::object::age::carry_age_forward;
use overlay::view::edge::{PortBlock, PortBlocks};
use serde::Deserialize;

/// Hosts, objects and facts.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Input {
    /// The domain to compile.
    pub(crate) domain: Label,
    /// The nodes by name. A node's ID is its name padded with 2s.
    pub(crate) hosts: BTreeMap<String, Option<HostInput>>,
    /// Manifests, each with a `stamp` (its creation time) and optionally `edited` (the time of a later write).
    pub(crate) objects: Vec<serde_norway::Mapping>,
    #[serde(default)]
    pub(crate) attachments: Vec<AttachmentInput>,
    #[serde(default)]
    pub(crate) claims: Vec<ClaimInput>,
    #[serde(default)]
    pub(crate) port_blocks: Vec<PortBlocksInput>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct HostInput {
    pub(crate) ipv4: Option<Ipv4Addr>,
    pub(crate) ipv6: Option<Ipv6Addr>,
    #[serde(default = "default_underlay_mtu")]
    pub(crate) underlay_mtu: u16,
    #[serde(default)]
    pub(crate) stamp: u64,
}

fn default_underlay_mtu() -> u16 {
    1500
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AttachmentInput {
    pub(crate) endpoint: String,
    pub(crate) host: String,
    #[serde(default)]
    pub(crate) counter: u64,
    /// Without this and `namespace`, it is the host port.
    pub(crate) interface: Option<String>,
    pub(crate) namespace: Option<String>,
    /// Publishes a detachment fact instead. `counter` is then that of the attachment that ended.
    #[serde(default)]
    pub(crate) detached: bool,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClaimInput {
    pub(crate) host: String,
    pub(crate) network: Label,
    pub(crate) endpoint: Label,
    pub(crate) address: IpAddr,
    #[serde(default)]
    pub(crate) stamp: u64,
    /// Overrides the claim's key, which defaults to that of the address.
    pub(crate) key: Option<String>,
    /// Overrides the claim's holder, which defaults to the host.
    pub(crate) holder: Option<String>,
    #[serde(default)]
    pub(crate) unwitnessed: bool,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PortBlocksInput {
    host: String,
    endpoint: Label,
    stamp: u64,
    blocks: Vec<PortBlock>,
}

pub(crate) fn node(name: &str) -> NodeId {
    format!("{name:2<12}")
        .parse()
        .expect("a node name has up to 12 characters from a-z and 2-7")
}

pub(crate) fn stamp(millis: u64) -> Stamp {
    Stamp { millis, logical: 0 }
}

impl Input {
    pub(crate) fn read(text: &str) -> Self {
        serde_norway::from_str(text).expect("a valid test input")
    }

    /// The objects as intent records.
    pub(crate) fn intents(&self) -> Vec<Intent> {
        self.objects.iter().map(intent).collect()
    }

    /// The hosts' facts, including those of the system scope.
    pub(crate) fn facts(&self) -> Vec<Fact> {
        let vteps = self.hosts.iter().filter_map(|(name, host)| vtep(name, host.as_ref()?));
        let attachments = self.attachments.iter().map(|said| attachment(&self.domain, said));
        let claims = self.claims.iter().map(|said| claim(&self.domain, said));
        let blocks = self.port_blocks.iter().map(|input| {
            let (scope, key) = (Scope::Domain(self.domain.clone()), PortBlocks::key(&input.endpoint));
            fact(
                node(&input.host),
                scope,
                key,
                input.stamp,
                &PortBlocks(input.blocks.clone()),
            )
        });
        vteps.chain(attachments).chain(claims).chain(blocks).collect()
    }

    pub(crate) fn names(&self) -> BTreeMap<NodeId, Label> {
        self.hosts
            .keys()
            .map(|name| (node(name), name.parse().expect("a label")))
            .collect()
    }
}

fn intent(manifest: &serde_norway::Mapping) -> Intent {
    let mut manifest = manifest.clone();
    let millis = manifest
        .remove("stamp")
        .and_then(|stamp| stamp.as_u64())
        .expect("an object has a stamp");
    let edited = manifest.remove("edited").and_then(|stamp| stamp.as_u64());
    let text = serde_norway::to_string(&manifest).expect("a mapping");
    let mut documents = manifest::parse("input", &text).unwrap_or_else(|errors| panic!("{}", errors[0]));
    let object = documents.remove(0).object;
    let first = Intent {
        scope: object.scope(),
        key: object.key(),
        dot: Dot {
            writer: node("writer"),
            counter: 1,
        },
        context: VersionVector::default(),
        stamp: stamp(millis),
        author: "tester".into(),
        body: Some(object.spec.encode()),
    };
    let Some(edited) = edited else { return first };
    Intent {
        stamp: stamp(edited),
        body: Some(carry_age_forward([&first], object.kind(), object.spec.encode())),
        ..first
    }
}

fn fact(origin: NodeId, scope: Scope, key: Key, millis: u64, content: &impl Content) -> Fact {
    let body = Some(content.encode().expect("a valid fact"));
    Fact {
        origin,
        scope,
        epoch: 1,
        seq: 1,
        previous: Default::default(),
        key,
        stamp: stamp(millis),
        body,
    }
}

fn vtep(name: &str, host: &HostInput) -> Option<Fact> {
    let vtep = Vtep {
        ipv4: host.ipv4,
        ipv6: host.ipv6,
        port: 4789,
        underlay_mtu: host.underlay_mtu,
    };
    Some(fact(node(name), Scope::System, Vtep::key(), host.stamp, &vtep))
}

fn attachment(domain: &Label, input: &AttachmentInput) -> Fact {
    let (origin, scope) = (node(&input.host), Scope::Domain(domain.clone()));
    let key = Attachment::key(&input.endpoint.parse().expect("a label"));
    if input.detached {
        let content = Detachment { counter: input.counter };
        return fact(origin, scope, key, 0, &content);
    }
    let binding = match (&input.interface, &input.namespace) {
        (Some(name), None) => Binding::Interface { name: name.clone() },
        (None, Some(path)) => Binding::Namespace {
            path: path.into(),
            interface: "eth0".to_owned(),
        },
        (None, None) => Binding::Host,
        (Some(_), Some(_)) => panic!("{input:?}: has both an interface and a namespace"),
    };
    let content = Attachment {
        counter: input.counter,
        moves: Vec::new(),
        binding,
    };
    fact(origin, scope, key, 0, &content)
}

fn claim(domain: &Label, input: &ClaimInput) -> Fact {
    let witness = Acknowledgement {
        anchor: node("anchor"),
        list: 1,
        signature: vec![],
    };
    let scope = Scope::Domain(domain.clone());
    let claim = Claim {
        scope: scope.clone(),
        key: input
            .key
            .clone()
            .unwrap_or_else(|| claim_key(&input.network, input.address))
            .into(),
        holder: node(input.holder.as_ref().unwrap_or(&input.host)),
        witnesses: if input.unwitnessed { vec![] } else { vec![witness] },
    };
    let (network, endpoint) = (input.network.to_string(), input.endpoint.to_string());
    let content = AddressClaim {
        network,
        endpoint,
        address: input.address,
        claim,
    };
    fact(node(&input.host), scope, content.key(), input.stamp, &content)
}
