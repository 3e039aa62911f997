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
        let mut request = NetlinkMessage::from(RouteNetlinkMessage::GetQueueDiscipline(message(link)));
        request.header.flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_ECHO;
        let answers = self.handle.clone().request(request);
        let answers = answers.map_err(Error::netlink(format!("look at the qdiscs of {}", link.name)))?;
        let qdiscs = answers
            .collect::<Vec<_>>()
            .await
            .into_iter()
            .filter_map(|answer| match answer.payload {
                NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewQueueDiscipline(qdisc)) => Some(qdisc),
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
        let mut request = self.handle.qdisc().del(link.ifindex.cast_signed());
        *request.message_mut() = message(link);
        request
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
