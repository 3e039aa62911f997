//! Deprecated names of earlier releases. Each module here is re-exported by the module that had these names.

pub(crate) mod view_edge {
    #[deprecated = "use `FactKind`"]
    pub const CHECKS_KIND: &str = crate::fact::FactKind::HealthChecks.name();
    #[deprecated = "use `FactKind`"]
    pub const DRAINED_KIND: &str = crate::fact::FactKind::Drained.name();
    #[deprecated = "use `FactKind`"]
    pub const PORT_BLOCKS_KIND: &str = crate::fact::FactKind::PortBlocks.name();
}

pub(crate) mod view_fact {
    #[deprecated = "use `FactKind`"]
    pub const ADDRESS_CLAIM_KIND: &str = crate::fact::FactKind::AddressClaim.name();
    #[deprecated = "use `FactKind`"]
    pub const ATTACHMENT_KIND: &str = crate::fact::FactKind::Attachment.name();
    #[deprecated = "use `FactKind`"]
    pub const TUNNEL_CLAIM_KIND: &str = crate::fact::FactKind::TunnelClaim.name();
    #[deprecated = "use `FactKind`"]
    pub const VTEP_KIND: &str = crate::fact::FactKind::Vtep.name();
}

pub(crate) mod view_workload {
    #[deprecated = "use `FactKind`"]
    pub const LEARNED_KIND: &str = crate::fact::FactKind::Learned.name();
    #[deprecated = "use `FactKind`"]
    pub const STANDBY_KIND: &str = crate::fact::FactKind::Standby.name();
}
