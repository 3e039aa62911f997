//! The kinds of state that follow a migrating endpoint.

use datapath::{Error, Importer, ZONE_SHIFT};
use ipnet::IpNet;
use membership::id::Label;
use overlay::forwarding::TrackedConnection;
use overlay::forwarding::chain::TrackedStep;
use overlay::forwarding::edge::{ClosedConnection, TrackedTranslation};
use overlay::view::edge::PortBlock;

use super::wire::{Request, Response};

/// An entry that is fetched in pages.
pub(crate) trait Transferable: Copy + Send + 'static {
    /// Selects the entries of one endpoint.
    type Filter: Clone + Sync;
    /// For the log.
    const NAME: &str;
    /// The number of entries that fit in one frame. A shorter page is the last, so all releases must agree on it.
    const PAGE: usize;

    /// `after` is the last entry of the previous page.
    fn request(filter: Self::Filter, after: Option<Self>) -> Request;
    fn page_of(response: Response) -> Option<Vec<Self>>;
    fn import(importer: &mut Importer, page: &[Self]) -> Result<(), Error>;

    /// Its conntrack zone, if only the entries of the endpoint's zone are imported.
    fn zone(&self) -> Option<u32> {
        None
    }
}

/// The addresses that an endpoint may use.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Addresses {
    pub(crate) domain: Label,
    pub(crate) prefixes: Vec<IpNet>,
}

#[derive(Debug, Clone)]
pub(crate) struct ConnectionFilter {
    pub(crate) addresses: Addresses,
    /// Selects only those with a packet in or after this second of the exporting host's clock.
    pub(crate) since: Option<u32>,
}

impl Transferable for TrackedConnection {
    type Filter = ConnectionFilter;
    const NAME: &str = "connections";
    const PAGE: usize = 16_384;

    fn request(filter: ConnectionFilter, after: Option<Self>) -> Request {
        let Addresses { domain, prefixes } = filter.addresses;
        match filter.since {
            None => Request::Connections {
                domain,
                prefixes,
                after,
            },
            Some(since) => Request::ConnectionsSince {
                domain,
                prefixes,
                since,
                after,
            },
        }
    }

    fn page_of(response: Response) -> Option<Vec<Self>> {
        let Response::Connections(page) = response else {
            return None;
        };
        Some(page)
    }

    fn import(importer: &mut Importer, page: &[Self]) -> Result<(), Error> {
        importer.connections(page)
    }

    fn zone(&self) -> Option<u32> {
        let (_, _, protocol, _) = self.tuple;
        Some(protocol >> ZONE_SHIFT)
    }
}

impl Transferable for TrackedTranslation {
    type Filter = Addresses;
    const NAME: &str = "translations";
    const PAGE: usize = 8192;

    fn request(Addresses { domain, prefixes }: Addresses, after: Option<Self>) -> Request {
        Request::Translations {
            domain,
            prefixes,
            after,
        }
    }

    fn page_of(response: Response) -> Option<Vec<Self>> {
        let Response::Translations(page) = response else {
            return None;
        };
        Some(page)
    }

    fn import(importer: &mut Importer, page: &[Self]) -> Result<(), Error> {
        importer.translations(page)
    }

    fn zone(&self) -> Option<u32> {
        let (_, _, protocol, _) = self.original;
        Some(protocol >> ZONE_SHIFT)
    }
}

impl Transferable for ClosedConnection {
    type Filter = Vec<PortBlock>;
    const NAME: &str = "closed connections";
    const PAGE: usize = 32_768;

    fn request(blocks: Vec<PortBlock>, after: Option<Self>) -> Request {
        match after {
            None => Request::Closed(blocks),
            Some(after) => Request::ClosedAfter(blocks, after),
        }
    }

    fn page_of(response: Response) -> Option<Vec<Self>> {
        let Response::Closed(page) = response else { return None };
        Some(page)
    }

    fn import(importer: &mut Importer, page: &[Self]) -> Result<(), Error> {
        importer.closed(page)
    }
}

impl Transferable for TrackedStep {
    type Filter = Addresses;
    const NAME: &str = "flows of chain steps";
    const PAGE: usize = 4096;

    fn request(Addresses { domain, prefixes }: Addresses, after: Option<Self>) -> Request {
        let after = after.map(Box::new);
        Request::StepFlows {
            domain,
            prefixes,
            after,
        }
    }

    fn page_of(response: Response) -> Option<Vec<Self>> {
        let Response::StepFlows(page) = response else {
            return None;
        };
        Some(page)
    }

    fn import(importer: &mut Importer, page: &[Self]) -> Result<(), Error> {
        importer.steps(page)
    }
}
