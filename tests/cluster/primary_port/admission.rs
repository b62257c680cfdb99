//! Who gets a tunnel, and as whom.

use std::net::{SocketAddr, TcpStream};

use emberkeep_client::internal::Connection;
use rustix::net::{self, AddressFamily, SocketType};

use super::{check, replica_of, start};
use crate::support::{
    Cluster, Endpoint, Node, ReplyExt, Security, Site,
    endpoint::Header,
    faults::others,
    wait::{TIMEOUT, eventually, rounds},
    wire::{Client, ValueExt},
};

const UPGRADE: [Header; 2] = [("upgrade", "emberkeep-tunnel/1"), ("connection", "upgrade")];

/// The request of a node that has the data of `node`, for a client with this address.
fn target(node: &Node, ip: &str) -> String {
    format!("/v1/tunnel?of={}&ip={ip}&port=1", node.json("/v1/log/status")["data_set"].as_str().unwrap())
}

fn connect_from(ip: [u8; 4], port: Endpoint) -> Client {
    let socket = net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    net::bind(&socket, &SocketAddr::from((ip, 0))).unwrap();
    net::connect(&socket, &port.resp).unwrap();
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    Connection::new(stream).into()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a second loopback address")]
fn wrong_passwords_throttle_the_address_of_the_client_and_not_that_of_the_relay() {
    let primary = Site::with(Security::Keys).start("primary", &[]);
    let (_replica, port) = replica_of(&primary, &primary.site);
    let mut admin = port.connect_until(&["ACL", "SETUSER", "app", "on", ">secret"]);
    let address = admin.stream().local_addr().unwrap();
    assert!(admin.say("CLIENT INFO").text().contains(&format!(" addr={address} ")));
    rounds("the throttle").find(|n| {
        connect_from([127, 0, 0, 2], port).say(&format!("AUTH app wrong{n}")).text().contains("too many")
    });
    // These are more than the throttle has regained meanwhile.
    (0..10).for_each(|n| check(&mut admin, &[(&format!("AUTH app other{n}"), "-WRONGPASS")]));
    check(&mut admin, &[("AUTH app secret", "+OK")]);
}

#[test]
fn protected_mode_judges_the_address_of_the_client() {
    let primary = Node::start(&["--requirepass=secret"]);
    check(&mut primary.connect_with(Some("secret")).unwrap(), &[("CONFIG SET requirepass ''", "+OK")]);
    let open = |ip| {
        let mut tunnel = Client::connect(primary.http);
        assert_eq!(tunnel.request("GET", &target(&primary, ip), &UPGRADE, b"").unwrap().status, 101);
        tunnel
    };
    check(&mut open("::1"), &[("PING", "+PONG")]);
    assert!(open("192.0.2.9").next().text().starts_with("DENIED"));
}

#[test]
fn an_api_key_opens_no_tunnel() {
    let primary = Site::with(Security::Keys).start("primary", &[]);
    let reply = primary.ask("GET", &target(&primary, "::1"), &UPGRADE, b"").unwrap();
    assert!(reply.status == 401 && reply.text().contains("a client's key is not enough"), "{}", reply.text());
}

#[test]
fn only_the_primary_of_the_same_data_accepts_a_tunnel() {
    let (primary, other) = (Node::start(&[]), Node::start(&[]));
    let (replica, _) = replica_of(&primary, &primary.site);
    for (node, ip, why) in
        [(&replica, "::1", "not the primary"), (&other, "::1", "other data"), (&primary, "here", "name=ip")]
    {
        let refusal = node.ask("GET", &target(&primary, ip), &UPGRADE, b"").unwrap().text();
        assert!(refusal.contains(why), "{refusal}");
    }
}

#[test]
fn an_encrypted_client_is_not_relayed_to_a_primary_without_tls() {
    let primary = Site::with(Security::Keys).start("primary", &[]);
    let (replica, port) = replica_of(&primary, &Site::with(Security::TlsAndKeys));
    check(
        &mut port.connect_with(None).unwrap(),
        &[("PING", "-ERR this node reaches its primary without TLS")],
    );
    assert!(replica.health().contains("the clients use TLS"), "{}", replica.health());
}

#[test]
fn tunnels_count_as_clients_at_both_ends_and_leave_files_for_an_election() {
    let mut set = Cluster::plan(&Site::new(), &[3], &["--resp-threads=1", "--http-threads=1"]);
    for node in set.iter_mut() {
        node.launcher = ["sh", "-c", "ulimit -n 400 && exec \"$0\" \"$@\""].map(String::from).into();
    }
    let (set, ports) = start(set);
    let max: usize = set[0].info("maxclients").parse().unwrap();
    assert!(2 * max < 400 - 224, "a client takes two files, beside those of the log, max={max}");
    let is_full = |port: Endpoint| {
        port.connect().command(&["PING"]).is_ok_and(|reply| reply.text().contains("max number of clients"))
    };
    let mut clients = Vec::new();
    // An election closes the tunnels, so this may need several rounds.
    let full = rounds("the limit").find_map(|_| {
        clients.clear();
        let [full, other] = others(set.primary());
        clients.extend((0..max).map(|_| ports[full].connect_until(&["PING"])));
        (is_full(set[full].at) && is_full(ports[other])).then_some(full)
    });
    let full = full.unwrap();
    set[full].insist("POST", &format!("/cluster/primary?name={}", set[full].name), b"");
    assert!(clients.iter_mut().all(Client::is_closed));
    drop(clients);
    ports[full].connect_until(&["SET", "k", "v"]);
    eventually(|| set.iter().all(|node| node.metric("connections{proto=\"redis\"}") == Some(0.0)));
}
