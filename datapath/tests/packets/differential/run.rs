//! The main loop: runs flows, configuration changes and time jumps through the model and the eBPF programs.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use overlay::model::{Account, Model, Verdict};

use super::change::Changed;
use super::flow::{self, TestPacket};
use super::functions;
use super::hosts::{HERE, node};
use super::plan::MTUS;
use super::programs::Kernel;
use super::rng::Rng;
use super::statistics::Statistics;
use super::world::{Entrance, World};

/// The number of packets per random network configuration.
const PACKETS_PER_WORLD: usize = 400;
/// The usual time between two packets. It is long enough that an endpoint's ICMP error bucket never empties.
const STEP: Duration = Duration::from_millis(11);
/// Time jumps, in seconds. Neither a single jump nor the sum of two is close to a timeout.
const JUMPS: [u64; 9] = [7, 18, 18, 75, 75, 160, 260, 400, 8000];

/// The model's prediction for a packet.
#[derive(Debug)]
pub(crate) struct Expected {
    pub(crate) verdict: Verdict,
    pub(crate) account: Account,
    /// Whether the domain's functions drop the packet, overriding the model's verdict.
    pub(crate) refused: bool,
    /// The level of the sender's ICMP error bucket before and after the packet.
    pub(crate) errors_left: [Duration; 2],
}

/// The outcome of a packet.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) verdict: Verdict,
    /// Whether a function dropped the packet.
    pub(crate) refused: bool,
    /// Whether the packet took the fast path.
    pub(crate) fast: bool,
}

/// Feeds packets, configuration changes and time jumps to both the model and the eBPF programs.
pub(crate) struct Simulation<'a> {
    pub(crate) world: World,
    model: Model,
    programs: &'a mut Kernel,
    now: Duration,
    /// A log of changes, time jumps and packets, for failure messages.
    pub(crate) log: Vec<String>,
}

impl<'a> Simulation<'a> {
    pub(crate) fn new(world: World, programs: &'a mut Kernel) -> Self {
        programs.begin(&world);
        Self {
            model: world.model(),
            world,
            programs,
            now: Duration::ZERO,
            log: Vec::new(),
        }
    }

    pub(crate) fn change(&mut self, change: impl FnOnce(&mut World) -> Changed) -> Result<(), String> {
        let changed = change(&mut self.world);
        self.log.push(format!(" {}", changed.what));
        *self.model.host_mut(node(HERE)).unwrap() = self.world.host();
        if changed.release {
            self.model.prune_state(node(HERE));
        }
        self.programs.change(&self.world, &changed)
    }

    /// Advances the time and ages the runtime state.
    pub(crate) fn jump(&mut self, by: Duration) {
        self.log.push(format!(" {} s later", by.as_secs()));
        self.now += by;
        self.programs.age(by);
    }

    /// Advances the model's time slightly, which affects only token buckets.
    pub(crate) fn wait(&mut self, by: Duration) {
        self.now += by;
    }

    /// Runs a packet through the model and the programs, and compares them.
    pub(crate) fn send(&mut self, sent: &TestPacket) -> Result<Outcome, String> {
        let errors_left = |play: &Self| match sent.entrance {
            Entrance::Port(domain, endpoint) => play.model.icmp_tokens(&play.world.ingress(domain, endpoint), play.now),
            Entrance::Exhausted(..) | Entrance::Stack(..) | Entrance::Underlay => Duration::ZERO,
        };
        let before = errors_left(self);
        let verdict = match sent.entrance {
            Entrance::Port(domain, endpoint) => {
                let ingress = self.world.ingress(domain, endpoint);
                self.model.from_endpoint(&ingress, &sent.packet, self.now)
            }
            Entrance::Exhausted(domain, endpoint) => self.model.from_exhausted(&self.world.ingress(domain, endpoint)),
            Entrance::Stack(domain, endpoint, marked) => {
                self.model.to_endpoint(&self.world.ingress(domain, endpoint), marked)
            }
            Entrance::Underlay => self.model.from_underlay(node(HERE), &sent.packet, self.now),
        };
        let account = self.model.account(node(HERE));
        let refused = functions::refuse(&self.world, sent, &verdict, &account);
        let entry = format!(
            " {:?} {} {}\n  {verdict:02x?}, refused: {refused}",
            sent.entrance,
            sent.mutation,
            hex(&sent.packet)
        );
        self.log.push(entry);
        let expected = Expected {
            verdict,
            account,
            refused,
            // A packet that a function drops causes no ICMP error.
            errors_left: [before, if refused { before } else { errors_left(self) }],
        };
        let fast = self.programs.packet(&self.world, sent, &expected)?;
        Ok(Outcome {
            verdict: expected.verdict,
            refused,
            fast,
        })
    }

    /// Whether such a packet can be sent. The model does not fragment, so a large IPv4 packet from a workload needs DF.
    pub(crate) fn accepts(&self, sent: &TestPacket) -> bool {
        let packet = &sent.packet;
        let may_be_split =
            packet.len() > 14 + usize::from(MTUS[0]) && packet[12..14] == [8, 0] && packet[20] & 0x40 == 0;
        self.programs.accepts(packet) && (!may_be_split || matches!(sent.entrance, Entrance::Underlay))
    }

    /// Checks the counters.
    pub(crate) fn end(&mut self) -> Result<(), String> {
        self.programs.end()
    }
}

/// Sends `packets` packets through random network configurations, taking seeds from the shared counter. A mismatch with
/// the model panics with everything needed to reproduce it.
pub(crate) fn run(seeds: &AtomicU64, packets: usize, programs: &mut Kernel) -> Statistics {
    let mut statistics = Statistics::default();
    while statistics.packets < packets {
        // Each configuration has its own seed, so that it can be replayed alone.
        let seed = seeds.fetch_add(1, Ordering::Relaxed);
        world(
            seed,
            PACKETS_PER_WORLD.min(packets - statistics.packets),
            programs,
            &mut statistics,
        );
    }
    statistics
}

fn world(seed: u64, packets: usize, programs: &mut Kernel, statistics: &mut Statistics) {
    let mut rng = Rng::from_seed(seed);
    let world = World::random(&mut rng);
    let mut play = Simulation::new(world, programs);
    let mut done = 0;
    let played = run_flows(&mut rng, &mut play, packets, &mut done, statistics).and_then(|()| play.end());
    if let Err(why) = played {
        let (log, domains) = (play.log.join("\n"), &mut play.world.domains);
        domains.iter_mut().for_each(|domain| domain.conditions.clear());
        panic!("seed {seed}, packet {done}: {why}\nthis flow:\n{log}\nthe domains:\n{domains:#?}");
    }
}

/// Runs random flows, interleaved with changes and time jumps.
fn run_flows(
    rng: &mut Rng,
    play: &mut Simulation<'_>,
    packets: usize,
    done: &mut usize,
    statistics: &mut Statistics,
) -> Result<(), String> {
    while *done < packets {
        let flow = flow::random(rng, &play.world);
        // Log only the current flow. A failure message also prints the domains.
        play.log.clear();
        let mut flow: VecDeque<TestPacket> = flow.into_iter().filter(|sent| play.accepts(sent)).collect();
        let step = if rng.percent(5) { Duration::ZERO } else { STEP };
        while let Some(mut sent) = flow.pop_front().filter(|_| *done < packets) {
            if rng.percent(3) {
                play.change(|world| world.change(rng))?;
            }
            let ends = sent.mutation.is_empty() && sent.repeats == 0;
            if rng.percent(if ends { 6 } else { 2 }) {
                play.jump(Duration::from_secs(*rng.pick(&JUMPS)));
            }
            play.wait(step);
            let became = play.send(&sent)?;
            statistics.count(&became);
            *done += 1;
            if let Some(beside) = extra_packet(rng, &sent) {
                statistics.count(&play.send(&beside)?);
                *done += 1;
            }
            let goes_on = matches!(became.verdict, Verdict::Deliver { .. } | Verdict::Encapsulate { .. });
            let sends_error = matches!(became.verdict, Verdict::Drop { error: Some(_), .. });
            if became.refused {
                // Function drops are not cached. Limit the repeats, so that most packets take the fast path.
                sent.repeats = sent.repeats.min(1);
            }
            if sent.repeats > 0 && (goes_on || sends_error && step.is_zero()) {
                sent.repeats -= 1;
                flow.push_front(sent);
            }
        }
    }
    Ok(())
}

/// Occasionally repeats a workload's frame, either with its slow-path token bucket empty, or as if the host had sent
/// the frame out of the workload's interface.
fn extra_packet(rng: &mut Rng, sent: &TestPacket) -> Option<TestPacket> {
    let Entrance::Port(domain, endpoint) = sent.entrance else {
        return None;
    };
    let entrance = match rng.below(250) {
        0..2 => Entrance::Exhausted(domain, endpoint),
        2..5 => Entrance::Stack(domain, endpoint, rng.percent(40)),
        _ => return None,
    };
    Some(TestPacket {
        entrance,
        repeats: 0,
        ..sent.clone()
    })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
