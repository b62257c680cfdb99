//! Publish and subscribe, and `MONITOR`.

use super::{control::Control, scan, subcommand::other_subcommand};
use crate::{
    glob::PATTERN_LEN_MAX,
    node::{
        AckBarrier,
        messages::{Audience, Message, Reception},
    },
    resp::{
        events::{
            channels::EVERYTHING,
            hub::{Hub, INVALIDATE, Kind, Push},
            sentinel::is_of_sentinel,
        },
        fail::{Done, Fail},
        session::Session,
        shared::Shared,
        wire::{
            reply::{Proto, Reply},
            request::{Args, is},
        },
    },
};

/// The most channels and patterns of one connection.
const SUBSCRIPTIONS_MAX: usize = 10_000;

/// `PUBLISH` and `SPUBLISH`. The reply counts the subscribers on this node, as in Redis Cluster.
pub(crate) fn publish(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let message = message_of(control.shared, args, *control.barrier)?;
    reply.int(control.shared.node.messages.publish(message, true) as i64);
    Ok(())
}

/// The message of either command.
pub(crate) fn message_of(shared: &Shared, args: Args<'_>, barrier: AckBarrier) -> Result<Message, Fail> {
    check_channel(shared, &args[1])?;
    let audience = if is(&args[0], "SPUBLISH") { Audience::Shard } else { Audience::Cluster };
    Ok(Message { audience, channel: args[1].into(), payload: args[2].into(), barrier })
}

/// Holds a subscription back until the messages of the other nodes arrive here, and refuses it if they cannot.
pub(crate) fn check_reception(shared: &Shared, args: Args<'_>) -> Done {
    let is_local = |name: &[u8]| name == INVALIDATE || shared.node.log().is_member() && is_of_sentinel(name);
    // Older versions of Lettuce subscribe to everything that a sentinel publishes.
    let is_for_failover = || {
        shared.node.log().is_member()
            && args.from(1).iter().any(|name| is_of_sentinel(name) || name == EVERYTHING)
    };
    if shared.is_sentinel || args.from(1).iter().all(is_local) {
        return Ok(());
    }
    shared.node.messages.receive();
    match *shared.node.messages.reception.borrow() {
        Reception::Connecting => Err(Fail::Connecting),
        Reception::CutOff if !is_for_failover() => Err(Fail::text(
            "ERR messages do not reach this replica: it has no connection to its primary, or that runs an earlier release",
        )),
        _ => Ok(()),
    }
}

/// Whether clients may publish on this channel.
fn check_channel(shared: &Shared, channel: &[u8]) -> Done {
    if shared.node.log().is_member() && is_of_sentinel(channel) {
        // Clients connect to the address in such a message, and send their password there.
        return Err(Fail::text("ERR only the server publishes on this channel"));
    }
    Ok(())
}

pub(crate) fn listen(control: &mut Control<'_>, kind: Kind, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let asked = args.len() - 1;
    if control.session.subscriptions() + asked > SUBSCRIPTIONS_MAX {
        let what = format!("ERR too many subscriptions, max={SUBSCRIPTIONS_MAX}");
        return Err(Fail::Text(what.into()));
    }
    if args.from(1).iter().any(|name| kind == Kind::Pattern && name.len() > PATTERN_LEN_MAX) {
        return Err(Fail::Text(format!("ERR the pattern is too long, max={PATTERN_LEN_MAX}").into()));
    }
    let mailbox = control.session.mailbox(control.shared);
    let limited = control.session.permissions.limited_key().cloned();
    for name in args.from(1).iter() {
        // Every other subscription was checked by its name.
        let only = limited.clone().filter(|_| kind == Kind::Pattern && name == EVERYTHING);
        control.shared.hub.subscribe(kind, name, mailbox.limited_to(only));
        control.session.names(kind).insert(name.to_vec());
        tell(control, kind, ["subscribe", "psubscribe", "ssubscribe"][kind as usize], Some(name), reply);
    }
    Ok(())
}

pub(crate) fn leave(control: &mut Control<'_>, kind: Kind, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let word = ["unsubscribe", "punsubscribe", "sunsubscribe"][kind as usize];
    let names: Vec<Vec<u8>> = match args.len() {
        1 => control.session.names(kind).iter().cloned().collect(),
        _ => args.from(1).iter().map(<[u8]>::to_vec).collect(),
    };
    if names.is_empty() {
        tell(control, kind, word, None, reply);
    }
    for name in names {
        control.shared.hub.unsubscribe(kind, &name, &control.session.client);
        control.session.names(kind).remove(&name);
        tell(control, kind, word, Some(&name), reply);
    }
    Ok(())
}

fn tell(control: &Control<'_>, kind: Kind, word: &str, name: Option<&[u8]>, reply: &mut Reply<'_>) {
    reply.push(3);
    reply.bulk(word.as_bytes());
    reply.bulk_or_nil(name);
    let (all, shards) = (control.session.subscriptions(), control.session.shards.len());
    reply.int(if kind == Kind::Shard { shards } else { all - shards } as i64);
}

pub(crate) fn pubsub(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    describe(&control.shared.hub, args, reply)
}

/// `PUBSUB`.
pub(crate) fn describe(hub: &Hub, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let kind = if is(&args[1], "SHARDCHANNELS") || is(&args[1], "SHARDNUMSUB") {
        Kind::Shard
    } else {
        Kind::Channel
    };
    match (&args[1], args.len()) {
        (w, 2 | 3) if is(w, "CHANNELS") || is(w, "SHARDCHANNELS") => {
            let names = hub.channels(kind, args.get(2).map(scan::checked).transpose()?);
            reply.array(names.len());
            names.iter().for_each(|name| reply.bulk(name));
        }
        (w, _) if is(w, "NUMSUB") || is(w, "SHARDNUMSUB") => {
            // An array of pairs in RESP3 too, as in redis-server.
            reply.array(2 * (args.len() - 2));
            for name in args.from(2).iter() {
                reply.bulk(name);
                reply.int(hub.listeners(kind, name) as i64);
            }
        }
        (w, 2) if is(w, "NUMPAT") => reply.int(hub.counts().1 as i64),
        _ => return other_subcommand("PUBSUB", args, reply),
    }
    Ok(())
}

pub(crate) fn monitor(control: &mut Control<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let mailbox = control.session.mailbox(control.shared);
    control.shared.hub.monitor(&mailbox);
    control.session.monitors = true;
    reply.ok();
    Ok(())
}

/// Encodes a push message. In RESP2 only a subscriber can tell it from a reply.
pub(crate) fn write_push(push: &Push, session: &Session, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, session.proto);
    match push {
        Push::Invalidate(_) if session.proto == Proto::Two && !session.channels.contains(INVALIDATE) => {}
        Push::Invalidate(key) => {
            let head: &[&[u8]] =
                if session.proto == Proto::Two { &[b"message", INVALIDATE] } else { &[b"invalidate"] };
            reply.push(head.len() + 1);
            head.iter().for_each(|word| reply.bulk(word));
            key.iter().for_each(|_| reply.array(1));
            reply.bulk_or_nil(key.as_deref());
        }
        Push::RedirectBroken(_) if session.proto == Proto::Two => {}
        Push::RedirectBroken(id) => {
            reply.push(2);
            reply.bulk(b"tracking-redir-broken");
            reply.int(id.cast_signed());
        }
        Push::Command(text) => reply.simple(text),
        Push::Message { pattern, message: Message { audience, channel, payload, .. } } => {
            reply.push(if pattern.is_some() { 4 } else { 3 });
            match pattern {
                Some(pattern) => {
                    reply.bulk(b"pmessage");
                    reply.bulk(pattern);
                }
                None if *audience == Audience::Shard => reply.bulk(b"smessage"),
                None => reply.bulk(b"message"),
            }
            reply.bulk(channel);
            reply.bulk(payload);
        }
    }
}
