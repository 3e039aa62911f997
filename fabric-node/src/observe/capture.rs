//! Streams an endpoint's packets from its host as pcapng.

use std::sync::Arc;
use std::time::Duration;

use datapath::SocketFilter;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use membership::id::{Label, NodeId};
use overlay::object::Kind;
use pcap_file::DataLink;
use pcap_file::pcapng::blocks::enhanced_packet::EnhancedPacketBlock;
use pcap_file::pcapng::blocks::interface_description::{
    InterfaceDescriptionBlock, InterfaceDescriptionOption as Interface, InterfaceTsResolution,
};
use pcap_file::pcapng::blocks::interface_statistics::{
    InterfaceStatisticsBlock, InterfaceStatisticsOption as Statistic,
};
use pcap_file::pcapng::blocks::opt_common::CommonOption;
use pcap_file::pcapng::{PcapNgWriteError, PcapNgWriter};
use tokio::time::{Instant, sleep};

use super::agent::{Agent, Call, Frames, Subject};
use super::remote::SessionGuard;
use super::{bounded, internal, tracer};
use crate::api::types::error::ApiError;
use crate::api::types::observe::CaptureRequest;
use crate::display::object_not_found;
use crate::wallclock;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The size of a pcapng packet block without its data, in bytes.
const BLOCK_OVERHEAD: u64 = 32;
/// Bytes reserved for the file's headers and statistics.
const FRAMING: u64 = 512;

struct RunningCapture {
    session: SessionGuard,
    host: NodeId,
    file: PcapNgWriter<Vec<u8>>,
    deadline: Instant,
    bytes_left: u64,
    packets_left: u64,
    missed: u64,
}

pub(crate) async fn start(
    agent: &Arc<Agent>,
    domain: &Label,
    request: CaptureRequest,
) -> Result<BoxStream<'static, Vec<u8>>, ApiError> {
    let seconds = bounded("the duration in seconds", request.duration_s.unwrap_or(30), 1..=300)?;
    let bytes = bounded(
        "the size in bytes",
        request.max_bytes.unwrap_or(100 << 20),
        1024..=1 << 30,
    )?;
    let packets_left = bounded("the count", request.count.unwrap_or(1_000_000_000), 1..=1_000_000_000)?;
    let snap_length = bounded("the snapshot length", request.snaplen.unwrap_or(262_144), 14..=262_144)?;
    let filter = request
        .filter
        .map(|it| it.parse::<SocketFilter>())
        .transpose()
        .map_err(ApiError::bad_request)?;
    if filter.is_some() && agent.node.views.membership.upgrade().agreed < 7 {
        return Err(ApiError::refused(
            "a capture filter needs cluster version 7: see `fabricctl cluster upgrade`",
        ));
    }
    let endpoint = request
        .endpoint
        .parse::<Label>()
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    let seen = tracer(&agent.node.views, domain)
        .await?
        .view
        .endpoints
        .remove(&endpoint)
        .ok_or_else(|| object_not_found(Kind::Endpoint, domain, &endpoint))?;
    let (host, _) = seen
        .attachment
        .ok_or_else(|| ApiError::refused(format!("{domain}/{endpoint} is not attached")))?;

    let mut file = PcapNgWriter::new(Vec::new()).map_err(internal)?;
    let options = vec![
        Interface::IfName(format!("{domain}/{endpoint}").into()),
        Interface::IfTsResol(InterfaceTsResolution::NANO),
    ];
    file.write_pcapng_block(InterfaceDescriptionBlock {
        linktype: DataLink::ETHERNET,
        snaplen: snap_length,
        options,
    })
    .map_err(internal)?;
    let (header, session) = (std::mem::take(file.get_mut()), SessionGuard::new(agent, [host].into()));
    let subject = match filter {
        Some(filter) => Subject::FilteredCapture {
            endpoint,
            snap_length,
            filter,
        },
        None => Subject::Capture { endpoint, snap_length },
    };
    let started = agent
        .call::<()>(host, &Call::Start(session.id, domain.clone(), subject))
        .await;
    started
        .unwrap_or_else(|| Err(no_response(agent, host)))
        .map_err(ApiError::try_again)?;

    let deadline = Instant::now() + Duration::from_secs(seconds);
    let running = RunningCapture {
        session,
        host,
        file,
        deadline,
        bytes_left: bytes - FRAMING,
        packets_left,
        missed: 0,
    };
    let blocks = stream::unfold(Some(running), |running| async move {
        let mut running = running?;
        let continues = running.poll().await.ok()?;
        Some((std::mem::take(running.file.get_mut()), continues.then_some(running)))
    });
    Ok(stream::iter([header]).chain(blocks).boxed())
}

impl RunningCapture {
    /// Writes the buffered packets, and returns whether the capture continues.
    async fn poll(&mut self) -> Result<bool, PcapNgWriteError> {
        let (agent, is_last) = (&self.session.agent, Instant::now() >= self.deadline);
        let (frames, missed) = match agent.call::<Frames>(self.host, &Call::Poll(self.session.id)).await {
            Some(Ok(answer)) => answer,
            Some(Err(refusal)) => return self.finish(Some(refusal)),
            None => return self.finish(Some(no_response(agent, self.host))),
        };
        self.missed += u64::from(missed);
        if frames.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
        for frame in frames {
            if self.packets_left == 0 || self.bytes_left < BLOCK_OVERHEAD + frame.data.len().next_multiple_of(4) as u64
            {
                return self.finish(None);
            }
            let block = EnhancedPacketBlock {
                interface_id: 0,
                timestamp: frame.time,
                original_len: frame.length,
                data: frame.data.into(),
                options: Vec::new(),
            };
            self.bytes_left -= self.file.write_pcapng_block(block)? as u64;
            self.packets_left -= 1;
        }
        if is_last || self.packets_left == 0 {
            self.finish(None)
        } else {
            Ok(true)
        }
    }

    fn finish(&mut self, problem: Option<String>) -> Result<bool, PcapNgWriteError> {
        let options = problem
            .map(|it| Statistic::Common(CommonOption::Comment(it.into())))
            .into_iter()
            .chain([Statistic::IsbOsDrop(self.missed)])
            .collect();
        self.file
            .write_pcapng_block(InterfaceStatisticsBlock {
                interface_id: 0,
                timestamp: wallclock::since_epoch(),
                options,
            })
            .map(|_| false)
    }
}

fn no_response(agent: &Agent, host: NodeId) -> String {
    format!("{} does not answer", agent.name(host))
}
