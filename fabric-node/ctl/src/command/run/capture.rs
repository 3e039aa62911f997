//! The `capture` command, which streams a pcapng file from the daemon.

use std::fs::OpenOptions;
use std::io::{self, IsTerminal as _, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use fabric_client::Method;
use fabric_client::types::error::ApiError;
use fabric_client::types::observe::CaptureRequest;
use pcap_file::pcapng::blocks::interface_statistics::InterfaceStatisticsOption as Statistic;
use pcap_file::pcapng::blocks::opt_common::CommonOption;
use pcap_file::pcapng::{Block, PcapNgParser};

use super::Session;
use crate::args::CaptureArgs;
use crate::command::download;
use crate::error::Problem;

/// Writes only whole blocks, so that an interrupted capture is readable.
struct Sink<'a> {
    args: &'a CaptureArgs,
    out: Box<dyn Write + 'a>,
    err: &'a mut dyn Write,
    parser: Option<PcapNgParser>,
    pending: Vec<u8>,
    packets: u64,
    missed: u64,
    /// The last block of a capture has arrived.
    has_statistics: bool,
    problem: Option<String>,
}

/// Compiles an expression with the user's own tcpdump, so that it means exactly what it means there.
fn compile_filter(expression: &str) -> Result<Option<String>, Problem> {
    if expression.trim().is_empty() {
        return Ok(None);
    }
    let run = |program: &str| {
        Command::new(program)
            .args(["-ddd", "-y", "EN10MB", "--", expression])
            .output()
    };
    let output = run("tcpdump").or_else(|_| run("/usr/sbin/tcpdump"));
    let output = output.map_err(|error| Problem::Usage(format!("a filter needs tcpdump: {error}")))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(Some(text(&output.stdout))),
        false => Err(Problem::Usage(format!("invalid filter: {}", text(&output.stderr)))),
    }
}

impl<O: Write, E: Write> Session<'_, O, E> {
    pub(super) async fn capture(&mut self, args: CaptureArgs) -> Result<(), Problem> {
        if args.write == Path::new("-") && io::stdout().is_terminal() {
            return Err(Problem::Usage("pcapng is binary: write it to a file or a pipe".into()));
        }
        let request = serde_json::json!(CaptureRequest {
            endpoint: args.endpoint.name.to_string(),
            duration_s: Some(args.duration),
            max_bytes: Some(args.max_size.as_u64()),
            count: args.count,
            snaplen: args.snaplen.filter(|it| *it != 0),
            filter: compile_filter(&args.filter.join(" "))?,
        });
        let (path, pause) = (
            format!("/v1/domains/{}/capture", args.endpoint.domain),
            Duration::from_secs(args.duration.saturating_add(10)),
        );
        let mut sink = Sink {
            args: &args,
            out: Box::new(&mut *self.out),
            err: self.err,
            parser: None,
            pending: Vec::new(),
            packets: 0,
            missed: 0,
            has_statistics: false,
            problem: None,
        };
        let capture = async {
            let response = self
                .client
                .open(Method::POST, &path, request.to_string().into())
                .await?;
            download::copy(response, pause, &mut sink).await
        };
        let ended = tokio::select! {
            ended = capture => Some(ended),
            _ = tokio::signal::ctrl_c() => None,
        };
        match ended {
            Some(Err(Problem::Written(error))) if error.kind() == io::ErrorKind::BrokenPipe => {}
            Some(Err(error)) => return Err(error),
            Some(Ok(())) if !sink.has_statistics => {
                sink.problem = Some("the node has ended it; is your certificate revoked or expired?".into());
            }
            Some(Ok(())) | None => {}
        }
        writeln!(sink.err, "{} packets captured, {} missed", sink.packets, sink.missed)?;
        sink.problem.map_or(Ok(()), |it| {
            Err(Problem::Api(ApiError::try_again(format!(
                "the capture is partial: {it}"
            ))))
        })
    }
}

impl Sink<'_> {
    /// Opens the output. It is called only once data arrives, so a refused request leaves an existing file untouched.
    fn open(&mut self) -> io::Result<()> {
        let CaptureArgs {
            write,
            endpoint,
            duration,
            ..
        } = self.args;
        if write != Path::new("-") {
            let file = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(write);
            self.out = Box::new(file.map_err(|error| io::Error::other(format!("{}: {error}", write.display())))?);
        }
        writeln!(self.err, "capturing {endpoint} for up to {duration} s")
    }
}

impl Write for Sink<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let all = [&self.pending, bytes].concat();
        let mut rest = &all[..];
        if self.parser.is_none()
            && let Ok((after, parser)) = PcapNgParser::new(rest)
        {
            self.open()?;
            (rest, self.parser) = (after, Some(parser));
        }
        while let Some(Ok((after, block))) = self.parser.as_mut().map(|it| it.next_block(rest)) {
            rest = after;
            self.packets += u64::from(matches!(block, Block::EnhancedPacket(_)));
            self.has_statistics |= matches!(block, Block::InterfaceStatistics(_));
            for option in block.into_interface_statistics().into_iter().flat_map(|it| it.options) {
                match option {
                    Statistic::IsbOsDrop(count) => self.missed = count,
                    Statistic::Common(CommonOption::Comment(text)) => self.problem = Some(text.into()),
                    _ => {}
                }
            }
        }
        self.out.write_all(&all[..all.len() - rest.len()])?;
        self.pending = rest.to_vec();
        self.flush().map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
