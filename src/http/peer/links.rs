//! How nodes find each other (`/v1/set/hello`), and their connections within a replica set and between sets.

use std::{
    net::{IpAddr, SocketAddr},
    str::FromStr,
};

use axum::{
    extract::{Request, State},
    http::{HeaderValue, Uri},
    response::Response,
};
use emberkeep_client::internal::Address;

use super::{
    log::{refuse_old_node, remote_host},
    upgrade,
};
use crate::{
    cluster,
    error::{Code, Error},
    http::{
        Shared,
        layers::caller::Caller,
        message::{error::Result, json::json_text, query::Query},
        server::guarded::{into_stream, take_over},
    },
    net::tunnel::{self, Origin},
    node::{Greeting, Role, access::Pass, replication::show_id},
    replica_set::{FormerMember, message::PROTOCOL},
    replication::messages,
};

pub(crate) async fn set_link(State(app): Shared, mut request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["to"])?;
    refuse_api_key(&request, "the members of a replica set")?;
    let members = app.members()?;
    if let Some(former) = query.text("to")?.and_then(|id| FormerMember::of(&app.node, id.parse().ok()?)) {
        upgrade::check(&request, PROTOCOL)?;
        return Ok(upgrade::switch(&mut request, PROTOCOL, move |io| {
            members.serve_by(former, move || take_over(io))
        }));
    }
    // A node with an emptied disk has lost the votes of the old member at this address, and must not count as that member. The
    // proof of the peer key covers the target too, so it cannot be replayed to another member.
    if query.text("to")? != Some(&*members.own().id().to_string()) {
        return Err(Error::new(Code::NoMember, "another node has this address now").into());
    }
    upgrade::check(&request, PROTOCOL)?;
    refuse_old_node(&request)?;
    Ok(upgrade::switch(&mut request, PROTOCOL, move |io| members.serve(move || take_over(io))))
}

pub(crate) async fn hello(State(app): Shared, request: Request) -> Result<Response> {
    note_caller(app.node.topology().greeting(), request.uri(), &remote_host(&request))?;
    let why_not = match app.node.log().upstream() {
        Some(_) => "this node is a read replica, and in no replica set",
        None => "this node is in no replica set: `cluster add NODE NODE` on it founds one",
    };
    greet(app.node.topology().greeting(), why_not)
}

/// Records the address of the node that sends a greeting. `host`: the source address of its connection.
pub(crate) fn note_caller(greeting: &Greeting, uri: &Uri, host: &str) -> Result<()> {
    let query = Query::parse(uri.query(), &["from", "member"])?;
    let from = query.text("from")?.ok_or_else(|| Error::invalid("the parameter from is missing"))?;
    let caller = Address::named(from, host).map_err(Error::invalid)?;
    if query.flag("member")? {
        greeting.searchers().note(caller)
    } else {
        greeting.note(caller)
    }
    Ok(())
}

/// Describes this node to nodes that want to form a replica set with it. `why_not` explains an empty greeting.
pub(crate) fn greet(greeting: &Greeting, why_not: &'static str) -> Result<Response> {
    let text = greeting.text();
    if text.is_empty() {
        return Err(Error::new(Code::NoMember, why_not).into());
    }
    Ok(json_text(text))
}

/// A connection for requests between replica sets.
pub(crate) async fn cluster_link(State(app): Shared, mut request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["of"])?;
    refuse_api_key(&request, "the nodes of a cluster")?;
    if let Some(of) = query.text("of")?
        && app.node.topology().placement().is_none_or(|placement| placement.map.cluster != of)
    {
        return Err(Error::new(Code::NoMember, "a node of another cluster has this address now").into());
    }
    let cluster =
        app.cluster.clone().ok_or_else(|| Error::new(Code::NoMember, "this node cannot be in a cluster"))?;
    let host = remote_host(&request);
    upgrade::check(&request, cluster::PROTOCOL)?;
    refuse_old_node(&request)?;
    Ok(upgrade::switch(&mut request, cluster::PROTOCOL, move |io| cluster.serve(host, move || take_over(io))))
}

/// A connection for the messages of publish and subscribe.
pub(crate) async fn messages(State(app): Shared, mut request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["reader", "of", "after"])?;
    refuse_api_key(&request, "nodes that exchange messages")?;
    let wanted =
        messages::Wanted::parse(&app.node, query.text("reader")?, query.text("of")?, query.text("after")?)?;
    upgrade::check(&request, messages::PROTOCOL)?;
    let node = app.node.clone();
    Ok(upgrade::switch(&mut request, messages::PROTOCOL, move |io| {
        tokio::spawn(async move { messages::serve(node, take_over(io)?, wanted).await });
    }))
}

/// A connection for one client of another node's `--primary-port`. Only a primary accepts it, so tunnels never form a chain.
pub(crate) async fn tunnel(State(app): Shared, mut request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["of", "ip", "port", "member"])?;
    refuse_api_key(&request, "nodes that relay clients")?;
    let (ip, port) = parsed(&query, "ip")?
        .zip(parsed(&query, "port")?)
        .ok_or_else(|| Error::invalid("the parameters ip and port are required"))?;
    let client = SocketAddr::new(client_ip(ip, Caller::of(&request).address), port);
    let origin = Origin { client, member: parsed(&query, "member")? };
    if app.node.log().role() != Role::Primary {
        return Err(Error::new(Code::ReadOnly, "this node is not the primary").into());
    }
    if query.text("of")? != app.node.engine().data_set().ok().map(|of| show_id(of.id)).as_deref() {
        return Err(Error::new(Code::NoMember, "a node with other data has this address now").into());
    }
    if app.tunnels.is_none() {
        return Err(
            Error::invalid("this node does not serve the Redis protocol: give it a --resp-port").into()
        );
    }
    upgrade::check(&request, tunnel::PROTOCOL)?;
    let mut response = upgrade::switch(&mut request, tunnel::PROTOCOL, move |io| {
        if let (Ok(stream), Some(accept)) = (into_stream(io), &app.tunnels) {
            accept(stream, origin);
        }
    });
    response.headers_mut().insert(tunnel::GOODBYE_HEADER, HeaderValue::from_static("1"));
    Ok(response)
}

/// The address of a relayed client, as this node would see it. The loopback address of another machine must not count as local.
fn client_ip(named: IpAddr, relay: IpAddr) -> IpAddr {
    let is_local = |ip: IpAddr| ip.to_canonical().is_loopback();
    if is_local(named) && !is_local(relay) { relay } else { named }
}

fn parsed<T: FromStr>(query: &Query, name: &str) -> Result<Option<T>> {
    let value = query.text(name)?.map(str::parse).transpose();
    Ok(value.map_err(|_| Error::invalid(format!("query parameter is not valid, name={name}")))?)
}

/// Refuses an API key. An admin's key may read the log, but a link votes and writes, and would outlive the key's revocation.
fn refuse_api_key(request: &Request, who: &str) -> Result<()> {
    if request.extensions().get::<Pass>().is_some_and(Pass::has_key) {
        let what = format!("{who} need the same --peer-key-file, a client's key is not enough");
        return Err(Error::new(Code::NoPeer, what).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_on_the_machine_of_a_remote_relay_is_not_local() {
        let seen =
            |named: &str, relay: &str| client_ip(named.parse().unwrap(), relay.parse().unwrap()).to_string();
        assert_eq!(seen("::ffff:127.0.0.1", "192.0.2.1"), "192.0.2.1");
        assert_eq!(seen("192.0.2.9", "192.0.2.1"), "192.0.2.9");
        assert_eq!(seen("127.0.0.2", "::1"), "127.0.0.2");
    }
}
