//! Hosts on a network that loses packets, is slow and can be cut.
//!
//! A host is a network namespace with one interface on a bridge. This process is on the same bridge, and lost packets do not
//! affect its own connections: a test can always reach every node.
//!
//! `.ci/run network` runs the tests in namespaces of their own, so the names here need not be unique on the machine, and
//! nothing is left behind, however a test ends.

use std::{
    fs,
    net::SocketAddr,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU8, Ordering},
    thread,
};

use tempfile::{NamedTempFile, TempDir};

use super::{process::Run, wait::wait_for};

/// Tests run at the same time, each on a network of its own.
static LANS: AtomicU8 = AtomicU8::new(1);

pub struct Lan {
    number: u8,
    hosts: AtomicU8,
}

/// A machine. Its server is always reached at the same address.
#[derive(Debug)]
pub struct Host {
    name: String,
    lan: u8,
    ip: String,
}

/// Runs a command of the system, which must succeed.
#[track_caller]
pub fn run(command: &str) {
    let mut words = command.split_whitespace();
    let output = Command::new(words.next().unwrap()).args(words).output().unwrap();
    assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
}

/// The addresses of the first hosts of the first networks, for a certificate.
pub fn first_addresses() -> impl Iterator<Item = String> {
    // Only the matrix of operations uses the later networks.
    let last_host = |lan| if lan <= 12 { 25 } else { 9 };
    (1..=60).flat_map(move |lan| (2..=last_host(lan)).map(move |host| format!("10.77.{lan}.{host}")))
}

impl Lan {
    pub fn new() -> Lan {
        // Without a namespace of their own the tests would change the network of this machine.
        assert!(std::env::var_os("EMBERKEEP_NETWORK").is_some(), "EMBERKEEP_NETWORK: see .ci/run network");
        let number = LANS.fetch_add(1, Ordering::Relaxed);
        run(&format!("ip link add lan{number} type bridge"));
        run(&format!("ip address add 10.77.{number}.1/24 dev lan{number}"));
        run(&format!("ip link set lan{number} up"));
        Lan { number, hosts: AtomicU8::new(2) }
    }

    pub fn host(&self) -> Host {
        let (lan, number) = (self.number, self.hosts.fetch_add(1, Ordering::Relaxed));
        let (name, ip) = (format!("host{lan}-{number}"), format!("10.77.{lan}.{number}"));
        run(&format!("ip netns add {name}"));
        run(&format!("ip link add {name} type veth peer name eth0 netns {name}"));
        run(&format!("ip link set {name} master lan{lan} up"));
        let host = Host { name, lan, ip };
        host.run("ip link set lo up");
        host.run(&format!("ip address add {}/24 dev eth0", host.ip));
        host.run("ip link set eth0 up");
        host.run("nft add table ip faults");
        host.run("nft add chain ip faults input { type filter hook input priority 0 ; }");
        host
    }
}

impl Host {
    #[track_caller]
    fn run(&self, command: &str) {
        run(&format!("ip netns exec {} {command}", self.name));
    }

    /// From now on this host loses all packets from `from`.
    pub fn is_deaf_to(&self, from: &Host) {
        self.add_fault(from, "drop");
    }

    /// From now on this host loses this share of the packets from `from`.
    pub fn loses_percent_of(&self, from: &Host, percent: u32) {
        self.add_fault(from, &format!("numgen random mod 100 < {percent} drop"));
    }

    /// From now on `from` reaches this host only at this speed.
    pub fn hears_slowly(&self, from: &Host, kilobytes_per_second: u32) {
        self.add_fault(
            from,
            &format!("limit rate over {kilobytes_per_second} kbytes/second burst 256 kbytes drop"),
        );
    }

    fn add_fault(&self, from: &Host, fault: &str) {
        self.run(&format!("nft add rule ip faults input ip saddr {} {fault}", from.ip));
    }

    /// Limits what this host sends, behind a queue of 400 ms. `None` ends the limit.
    pub fn limit(&self, megabits: Option<u32>) {
        match megabits {
            Some(rate) => self
                .run(&format!("tc qdisc replace dev eth0 root tbf rate {rate}mbit burst 32kb latency 400ms")),
            None => self.run("tc qdisc replace dev eth0 root pfifo"),
        }
    }

    /// Delays the packets of this host in both directions, until the returned value is dropped.
    pub fn delay(&self, millis: u32) -> Delay {
        behind_link(&[self], &["-d", &millis.to_string()])
    }

    /// Gives this host another address.
    pub fn renumber(&mut self) {
        let (network, number) = self.ip.rsplit_once('.').unwrap();
        let new = format!("{network}.{}", (number.parse::<u8>().unwrap() - 2 + 10) % 240 + 2);
        self.run("ip address flush dev eth0");
        self.run(&format!("ip address add {new}/24 dev eth0"));
        self.ip = new;
    }

    /// Ends all losses of this host.
    pub fn hears_all(&self) {
        self.run("nft flush chain ip faults input");
    }

    /// The command that starts a program on this host. The path of the program follows it.
    pub fn launcher(&self) -> [&str; 4] {
        ["ip", "netns", "exec", &self.name]
    }

    pub fn address(&self) -> SocketAddr {
        format!("{}:8080", self.ip).parse().unwrap()
    }
}

/// See [`behind_link`].
pub struct Delay {
    names: Vec<String>,
    lan: u8,
    programs: [Program; 2],
    _dir: TempDir,
}

impl Drop for Delay {
    fn drop(&mut self) {
        self.names.iter().for_each(|name| run(&format!("ip link set {name} master lan{}", self.lan)));
        let name = &self.names[0];
        for program in &mut self.programs {
            if thread::panicking() {
                eprintln!("{}", program.report());
            }
            program.child.kill().and_then(|()| program.child.wait()).unwrap();
        }
        ["i", "o", "b"].into_iter().for_each(|kind| run(&format!("ip link delete {kind}{name}")));
    }
}

/// Cuts both directions.
pub fn cut(a: &Host, b: &Host) {
    a.is_deaf_to(b);
    b.is_deaf_to(a);
}

pub fn heal(a: &Host, b: &Host) {
    a.hears_all();
    b.hears_all();
}

/// Puts hosts behind one link with these options of `wirefilter`, until the returned value is dropped. Not every kernel has netem.
pub fn behind_link(hosts: &[&Host], options: &[&str]) -> Delay {
    let (name, lan, dir) = (&hosts[0].name, hosts[0].lan, tempfile::tempdir().unwrap());
    for command in [
        format!("ip link add b{name} type bridge"),
        format!("ip tuntap add mode tap name i{name}"),
        format!("ip tuntap add mode tap name o{name}"),
        format!("ip link set i{name} master b{name} up"),
        format!("ip link set o{name} master lan{lan} up"),
        format!("ip link set b{name} up"),
    ] {
        run(&command);
    }
    let socket = dir.path().join("hub").display().to_string();
    let mut hub = Program::start("vde_switch", &["--hub", "--tap", &format!("i{name}"), "--sock", &socket]);
    // The hub's socket exists before it listens, and `wirefilter` exits if it is refused. The hub opens its tap after it listens.
    wait_for_tap(&format!("i{name}"), &mut [&mut hub]);
    let mut filter =
        Program::start("wirefilter", &[&["-v", &format!("{socket}:tap://o{name}")], options].concat());
    wait_for_tap(&format!("o{name}"), &mut [&mut filter, &mut hub]);
    hosts.iter().for_each(|host| run(&format!("ip link set {} master b{name}", host.name)));
    Delay {
        names: hosts.iter().map(|host| host.name.clone()).collect(),
        lan,
        programs: [filter, hub],
        _dir: dir,
    }
}

/// Waits until one of the programs has opened this tap. Fails at once if any of them has ended.
#[track_caller]
fn wait_for_tap(tap: &str, programs: &mut [&mut Program]) {
    wait_for(&format!("the tap {tap}"), || {
        let link = Run::of(Command::new("ip").args(["link", "show", tap])).text();
        let all_run = programs.iter_mut().all(|program| program.child.try_wait().unwrap().is_none());
        let reports: String = programs.iter_mut().map(|program| program.report()).collect();
        assert!(all_run, "a program of the link has ended: {link}{reports}");
        if link.contains("LOWER_UP") { Ok(()) } else { Err(link + &reports) }
    });
}

/// A program that carries the packets of a link. It ends when its input is closed, so also when it is dropped.
struct Program {
    name: &'static str,
    child: Child,
    stderr: NamedTempFile,
}

impl Program {
    fn start(name: &'static str, arguments: &[&str]) -> Program {
        let stderr = NamedTempFile::new().unwrap();
        let child = Command::new(name)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(stderr.reopen().unwrap())
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {name}: {error}"));
        Program { name, child, stderr }
    }

    /// Returns its exit status and its error output so far.
    fn report(&mut self) -> String {
        let status = self.child.try_wait().unwrap().map_or("running".to_owned(), |status| status.to_string());
        format!("--- {} ({status})\n{}", self.name, String::from_utf8_lossy(&fs::read(&self.stderr).unwrap()))
    }
}
