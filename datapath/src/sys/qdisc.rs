//! Queries and removes an interface's ingress qdisc. It is either `clsact` or the older `ingress`, which exclude each
//! other.

use futures::StreamExt as _;
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_ECHO, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::tc::{TcAttribute, TcHandle, TcMessage};

use super::netlink::{Link, Netlink};
use crate::error::Error;

impl Netlink {
    /// The kind of the ingress qdisc, if there is one.
    pub(crate) async fn ingress_qdisc(&self, link: &Link) -> Result<Option<String>, Error> {
        let mut request = NetlinkMessage::from(RouteNetlinkMessage::GetQdisc(message(link)));
        request.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_ECHO;
        let answers = self.handle.request(request);
        let answers = answers.map_err(Error::netlink(format!("look at the qdiscs of {}", link.name)))?;
        let qdiscs = answers
            .collect::<Vec<_>>()
            .await
            .into_iter()
            .filter_map(|answer| match answer.ok()?.payload {
                NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewQdisc(qdisc)) => Some(qdisc),
                _ => None,
            });
        Ok(qdiscs
            .flat_map(|it| it.attributes)
            .find_map(|attribute| match attribute {
                TcAttribute::Kind(kind) => Some(kind),
                _ => None,
            }))
    }

    /// Removes the ingress qdisc and its filters.
    pub(crate) async fn remove_ingress_qdisc(&self, link: &Link) -> Result<(), Error> {
        self.handle
            .qdisc()
            .del(message(link))
            .execute()
            .await
            .map_err(Error::netlink(format!("remove the ingress qdisc of {}", link.name)))
    }
}

fn message(link: &Link) -> TcMessage {
    let mut message = TcMessage::with_index(link.ifindex.cast_signed());
    message.header.parent = TcHandle::INGRESS;
    message
}
