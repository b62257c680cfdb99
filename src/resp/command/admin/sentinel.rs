//! `SENTINEL`: each member of a replica set acts as a Redis Sentinel, so that clients of Sentinel find the primary without a
//! change of their configuration.
//!
//! The members are the sentinels. There is one master, and `--sentinel-name` names it. A wrong name is refused, as by Sentinel:
//! failover messages contain the name, so a client with a wrong one would connect and then miss the first failover.

use std::time::Duration;

use emberkeep_client::internal::Address;

use crate::{
    node::replication::{ReplicaSet, view::SetView},
    resp::{
        command::{control::Control, subcommand::other_subcommand},
        fail::{Done, Fail},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

const ABOUT_MASTER: [&str; 5] = ["MASTER", "REPLICAS", "SLAVES", "SENTINELS", "CKQUORUM"];

pub(crate) fn sentinel(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    if !control.shared.node.log().is_member() {
        return Err(Fail::text(
            "ERR this node is in no replica set, so it cannot answer for Redis Sentinel: connect to it directly",
        ));
    }
    let shared = control.shared;
    let (set, view) = (shared.node.log().replica_set(), shared.node.log().set_view());
    answer(
        &Seen {
            set: &set,
            view: &view,
            name: &shared.settings.sentinel_name,
            is_own_port: shared.is_sentinel,
            down_for: &|id| {
                let since = shared.followers.borrow().get(&id).copied().flatten();
                since.map(|since| shared.node.storage().monotonic().saturating_sub(since)).unwrap_or_default()
            },
        },
        args,
        reply,
    )
}

/// The set, as one port describes it.
struct Seen<'a> {
    set: &'a ReplicaSet,
    view: &'a SetView,
    name: &'a str,
    /// It is the port of `--sentinel-port`, so the other sentinels are those ports too.
    is_own_port: bool,
    down_for: &'a dyn Fn(u64) -> Duration,
}

fn answer(seen: &Seen<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let Seen { set, view, name, is_own_port, down_for } = *seen;
    let is_known = args.get(2).is_some_and(|asked| asked == name.as_bytes());
    let ports = set.ports();
    // During an election this is the old primary, as with Sentinel: clients fail to connect and try again. ioredis fails for
    // good if it gets no address for a while and then the message about the new primary.
    let primary = set.last_primary.and_then(|id| Some((id, *ports.get(&id)?)));
    let without = |left_out: Option<u64>| ports.iter().filter(move |(id, _)| Some(**id) != left_out);
    // Clients do not connect to a node that is down.
    let flags = |kind: &str, is_down| if is_down { format!("{kind},s_down") } else { kind.to_owned() };
    match (&args[1], args.len()) {
        (w, 2) if is(w, "MYID") => reply.bulk(run_id(set.own).as_bytes()),
        (w, 2) if is(w, "MASTERS") => {
            reply.array(primary.iter().len());
            primary.iter().for_each(|(id, port)| write_master(seen, *id, port, reply));
        }
        (w, 3) if is(w, "GET-MASTER-ADDR-BY-NAME") => match primary.filter(|_| is_known) {
            Some((_, port)) => {
                reply.array(2);
                reply.bulk(port.host().as_bytes());
                reply.bulk(port.port().to_string().as_bytes());
            }
            None => reply.nil_array(),
        },
        (w, 3) if !is_known && ABOUT_MASTER.iter().any(|known| is(w, known)) => {
            return Err(Fail::text("ERR No such master with that name"));
        }
        (w, 3) if is(w, "MASTER") => {
            let (id, port) =
                primary.ok_or(Fail::text("ERR no primary is elected at the moment, try again"))?;
            write_master(seen, id, port, reply);
        }
        (w, 3) if is(w, "REPLICAS") || is(w, "SLAVES") => {
            reply.array(without(set.last_primary).count());
            for (id, port) in without(set.last_primary) {
                let is_down = set.is_down(*id, view);
                let link = if is_down || set.primary.is_none() { "err" } else { "ok" };
                let mut more =
                    vec![("master-link-status", link.to_owned()), ("slave-priority", "100".to_owned())];
                more.extend(is_down.then(|| ("s-down-time", down_for(*id).as_millis().to_string())));
                if let Some((_, primary)) = primary {
                    more.extend([
                        ("master-host", primary.host().to_owned()),
                        ("master-port", primary.port().to_string()),
                    ]);
                }
                write_node(&port.authority(), *id, port, flags("slave", is_down), &more, reply);
            }
        }
        (w, 3) if is(w, "SENTINELS") => {
            let sentinel = |(id, port): (&u64, &&Address)| {
                Some((
                    *id,
                    Address::new(
                        port.host(),
                        if is_own_port { *view.sentinels.get(id)? } else { port.port() },
                    ),
                ))
            };
            let others: Vec<_> = without(Some(set.own)).filter_map(sentinel).collect();
            reply.array(others.len());
            for (id, port) in others {
                write_node(&run_id(id), id, &port, flags("sentinel", set.silent.contains(&id)), &[], reply);
            }
        }
        (w, 3) if is(w, "CKQUORUM") => match (&view.trouble, set.primary.and(primary)) {
            (Some(trouble), _) => {
                return Err(Fail::Text(
                    format!("NOQUORUM {}", trouble.why.replace(['\r', '\n'], " ")).into(),
                ));
            }
            (None, None) => return Err(Fail::text("NOQUORUM no primary is elected at the moment")),
            (None, Some(_)) => {
                let what = "usable Sentinels. Quorum and failover authorization can be reached";
                reply.simple(&format!("OK {} {what}", set.members.len().saturating_sub(set.silent.len())));
            }
        },
        _ => return other_subcommand("SENTINEL", args, reply),
    }
    Ok(())
}

/// Forty hexadecimal digits, as clients expect them.
fn run_id(id: u64) -> String {
    format!("{id:040x}")
}

fn write_master(seen: &Seen<'_>, id: u64, port: &Address, reply: &mut Reply<'_>) {
    let others = seen.set.ports().len() - 1;
    let counts =
        [("num-slaves", others), ("num-other-sentinels", others), ("quorum", seen.set.voters / 2 + 1)];
    let flags = if seen.set.is_primary_down(seen.view) { "master,s_down" } else { "master" };
    write_node(
        seen.name,
        id,
        port,
        flags.to_owned(),
        &counts.map(|(field, count)| (field, count.to_string())),
        reply,
    );
}

/// Writes the fields that clients read.
fn write_node(
    name: &str,
    id: u64,
    port: &Address,
    flags: String,
    more: &[(&str, String)],
    reply: &mut Reply<'_>,
) {
    let (run_id, number) = (run_id(id), port.port().to_string());
    let fields =
        [("name", name), ("ip", port.host()), ("port", &number), ("runid", &run_id), ("flags", &flags)];
    reply.map(fields.len() + more.len());
    for (field, value) in fields.into_iter().chain(more.iter().map(|(field, value)| (*field, &**value))) {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::replication::Advertised;
    use crate::resp::wire::{reply::Proto, request::Parser};

    /// The reply in one line.
    fn ask(primary: Option<u64>, line: &str) -> String {
        let member = |id| Advertised {
            http: Address::new("cache", 8080 + id as u16),
            resp: Some(Address::new("cache", 6380 + id as u16)),
        };
        let members = [1, 2, 3].map(|id| (id, member(id))).into();
        let (silent, last_primary) = ([1].into(), primary.or(Some(1)));
        let set =
            ReplicaSet { voters: 3, members, own: 2, silent, primary, last_primary, ..ReplicaSet::default() };
        let (mut parser, line) = (Parser::new(100), format!("SENTINEL {line}\r\n"));
        parser.next(line.as_bytes()).unwrap().unwrap();
        let mut out = Vec::new();
        let seen = Seen {
            set: &set,
            view: &SetView::default(),
            name: "mymaster",
            is_own_port: false,
            down_for: &|_| Duration::ZERO,
        };
        match answer(&seen, parser.args(line.as_bytes()), &mut Reply::new(&mut out, Proto::Two)) {
            Ok(()) => String::from_utf8(out).unwrap().replace("\r\n", " "),
            Err(fail) => fail.to_string(),
        }
    }

    #[test]
    fn the_primary_is_named_and_during_an_election_the_last_one() {
        let address = "get-master-addr-by-name mymaster";
        assert_eq!(ask(Some(3), address), "*2 $5 cache $4 6383 ");
        assert_eq!(ask(None, address), "*2 $5 cache $4 6381 ");
        let last = ask(None, "MASTER mymaster");
        assert!(last.contains("$4 port $4 6381") && last.contains("master,s_down"), "{last}");
        assert_eq!(ask(None, "MASTERS"), format!("*1 {last}"));
        assert!(ask(Some(3), "CKQUORUM mymaster").starts_with("+OK 2 usable"));
        assert!(ask(None, "CKQUORUM mymaster").starts_with("NOQUORUM"));
        let master = ask(Some(3), "MASTER mymaster");
        assert!(master.contains("$4 port $4 6383") && master.contains("$5 flags $6 master"), "{master}");
        assert!(master.contains("$19 num-other-sentinels $1 2"), "{master}");
        assert_eq!(ask(Some(3), "MASTERS"), format!("*1 {master}"));
    }

    #[test]
    fn replicas_are_all_but_the_primary_and_sentinels_all_but_the_one_that_answers() {
        let names = |reply: &str, ports: [&str; 2]| ports.iter().all(|port| reply.contains(port));
        let (replicas, sentinels) = (ask(Some(3), "REPLICAS mymaster"), ask(Some(3), "SENTINELS mymaster"));
        assert!(names(&replicas, ["6381", "6382"]) && !replicas.contains("$4 port $4 6383"), "{replicas}");
        assert_eq!(replicas.matches("master-port $4 6383").count(), 2, "{replicas}");
        assert!(names(&sentinels, ["6381", "6383"]) && !sentinels.contains("6382"), "{sentinels}");
        assert_eq!(ask(Some(3), "SLAVES mymaster"), replicas);
        // The first node does not answer.
        assert!(replicas.contains("$12 slave,s_down") && replicas.contains("$5 slave "), "{replicas}");
        assert!(sentinels.contains("$15 sentinel,s_down"), "{sentinels}");
    }

    #[test]
    fn another_name_is_unknown() {
        assert_eq!(ask(Some(3), "GET-MASTER-ADDR-BY-NAME other"), "*-1 ");
        for word in ABOUT_MASTER {
            assert_eq!(ask(Some(3), &format!("{word} other")), "ERR No such master with that name");
        }
    }
}
