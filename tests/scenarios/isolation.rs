//! Two domains with the same subnets and addresses are isolated. Each probe that must fail has a positive control from
//! a permitted sender.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::capture::Capture;
use fabric_tests::flow::{End, check_connectivity, connects};
use fabric_tests::inject::host_side;
use fabric_tests::lab::{Lab, Workload};
use fabric_tests::netns::{inside, run};
use fabric_tests::scenario::{Step, progress, step};

pub(crate) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("address_of_another_domain_is_unreachable", only_blue),
        step("overlapping_address_reaches_the_senders_domain", shared_address),
        step("frames_do_not_leak_into_another_domain", captures),
        step("workload_cannot_reach_the_host_stack", host_stack),
    ]
}

fn only_blue(lab: &Lab) -> Result<()> {
    let db = lab.workload("blue-db-1")?;
    for address in db.addresses() {
        for blue in ["blue-web-1", "blue-web-2"] {
            ensure!(
                connects(&End::of(lab.workload(blue)?, address), &End::of(db, address))?,
                "{blue} -> {address}"
            );
        }
        for red in ["red-web-1", "red-web-2", "red-web-3"] {
            let red = lab.workload(red)?;
            ensure!(
                !connects(&End::of(red, address), &End::of(db, address))?,
                "{} reached {address}",
                red.name
            );
        }
    }
    Ok(())
}

/// Both domains serve the same address and port, and each server replies with its name.
fn shared_address(lab: &Lab) -> Result<()> {
    for family in ["red-web-2", "blue-web-2"].map(|name| lab.workload(name)) {
        let server = family?;
        for address in server.addresses() {
            let other = if server.domain == "red" { "blue" } else { "red" };
            let twin = lab.workload(&format!("{other}-web-2"))?;
            ensure!(twin.addresses().contains(&address), "{address} is not shared");
            let (here, there) = (NamedServer::start(server, address)?, NamedServer::start(twin, address)?);
            let client = lab.workload(&format!("{}-web-1", server.domain))?;
            let reply = inside(&client.netns, || read_server_name(SocketAddr::new(address, 7000)))?;
            drop((here, there));
            ensure!(
                reply == server.name,
                "{} connected to {address} and {reply} answered",
                client.name
            );
        }
    }
    Ok(())
}

/// A listener that sends the workload's name on its first connection.
struct NamedServer {
    netns: String,
    address: SocketAddr,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl NamedServer {
    fn start(workload: &Workload, address: IpAddr) -> Result<Self> {
        let listener = inside(&workload.netns, || Ok(TcpListener::bind((address, 7000))?))?;
        let (address, name) = (listener.local_addr()?, workload.name.clone());
        let thread = std::thread::spawn(move || {
            let Ok((mut stream, _)) = listener.accept() else { return };
            let _ = stream.write_all(name.as_bytes());
        });
        Ok(Self {
            netns: workload.netns.clone(),
            address,
            thread: Some(thread),
        })
    }
}

impl Drop for NamedServer {
    fn drop(&mut self) {
        // Unblocks the thread if it is still waiting in `accept`.
        let _ = inside(&self.netns, || read_server_name(self.address));
        self.thread.take().map(std::thread::JoinHandle::join);
    }
}

fn read_server_name(address: SocketAddr) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(10))?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    Ok(reply)
}

fn captures(lab: &Lab) -> Result<()> {
    let mut running = Vec::new();
    for blue in lab.of_domain("blue") {
        running.push((blue, Capture::start(&blue.netns, "eth0")?));
        let (name, _) = host_side(lab, blue)?;
        running.push((blue, Capture::start(&lab.netns(&blue.host), &name)?));
    }
    progress(format!("{} captures; traffic in red and blue", running.len()));
    for domain in ["red", "blue"] {
        for (a, b) in [(1, 2), (2, 3), (3, 1)] {
            let (from, to) = (format!("{domain}-web-{a}"), format!("{domain}-web-{b}"));
            check_connectivity(lab.workload(&from)?, lab.workload(&to)?)?;
        }
    }
    check_connectivity(lab.workload("blue-web-2")?, lab.workload("blue-db-1")?)?;
    for red in lab.of_domain("red") {
        inside(&red.netns, || send_flooded_traffic(red))?;
        let db = lab.workload("blue-db-1")?;
        ensure!(
            !connects(&End::of(red, db.ipv4), &End::of(db, db.ipv4))?,
            "{} reached {}",
            red.name,
            db.ipv4
        );
    }
    for (blue, capture) in running {
        let seen = capture.stop()?;
        // Frames redirected into the namespace bypass the host-side capture, so only the capture inside must have seen
        // the workload's own traffic.
        if seen.place.starts_with("eth0") {
            seen.must_have(&format!("ether host {}", blue.mac_text()))?;
        }
        for red in lab.of_domain("red") {
            seen.must_lack(&format!("ether host {}", red.mac_text()))?;
        }
    }
    Ok(())
}

/// Sends to broadcast and multicast addresses, and to an unassigned address.
fn send_flooded_traffic(from: &Workload) -> Result<()> {
    let socket = UdpSocket::bind((from.ipv4, 0))?;
    socket.set_broadcast(true)?;
    for to in ["10.0.0.255:9", "255.255.255.255:9", "224.0.0.251:5353", "10.0.0.200:9"] {
        // Send errors are irrelevant: the test only checks that nothing leaks.
        let _ = socket.send_to(b"red", to.parse::<SocketAddr>()?);
    }
    let socket = UdpSocket::bind((from.ipv6, 0))?;
    let index = nix::net::if_::if_nametoindex("eth0")?;
    let _ = socket.send_to(b"red", format!("[ff02::fb%{index}]:5353").parse::<SocketAddr>()?);
    Ok(())
}

/// A workload reaches neither its host's underlay address nor the host side of its link, although other hosts can ping
/// the host.
fn host_stack(lab: &Lab) -> Result<()> {
    let red = lab.workload("red-web-1")?;
    let host = fabric_tests::inject::host(lab, "fab1")?;
    let (_, mac) = host_side(lab, red)?;
    let link_local = format!("{}%eth0", fabric_tests::frame::link_local(mac));
    let ip = |arguments: &[&str]| run(Command::new("ip").args(["-n", &red.netns]).args(arguments)).map(drop);
    ip(&["route", "add", &format!("{}/32", host.ip), "dev", "eth0"])?;
    let ping = |netns: &str, to: &str| -> Result<bool> {
        let mut command = fabric_tests::netns::command(netns, "ping");
        Ok(command
            .args(["-n", "-c", "1", "-W", "1", to])
            .output()
            .context("ping")?
            .status
            .success())
    };
    ensure!(
        ping(&lab.netns("fab2"), &host.ip.to_string())?,
        "the host does not answer another host"
    );
    let reached = [ping(&red.netns, &host.ip.to_string())?, ping(&red.netns, &link_local)?];
    ip(&["route", "delete", &format!("{}/32", host.ip), "dev", "eth0"])?;
    ensure!(
        reached == [false, false],
        "a workload reached its host: address, link-local address: {reached:?}"
    );
    Ok(())
}
