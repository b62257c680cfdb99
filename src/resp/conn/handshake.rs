//! The commands of a client while the server loads its data.
//!
//! A command that sets the state of a connection is never refused, because the connection outlives the load: after a refused
//! `SELECT` or `MULTI`, the next write of a pipeline could go to the wrong database, or run by itself. Such a command is answered at
//! once if it gives no access, and waits otherwise.

use crate::{
    name::{self, REDIS_VERSION},
    node::Role,
    resp::{
        client::About,
        command::{
            admin::{
                client::{checked_name, proto_of, set_info, write_hello},
                link::LinkReport,
            },
            flag::Flag,
            generic::database,
            row::Command,
            subcommand::{find_subcommand, other_subcommand},
        },
        fail::Fail,
        session::Session,
        wire::{
            reply::{Proto, Reply},
            request::{Args, is},
        },
    },
};

pub(super) const LOADING: Fail = Fail::text("LOADING Emberkeep is loading the dataset in memory");

/// The role, mode and port that the server reports before it has its data.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    pub role: Role,
    pub is_cluster: bool,
    pub port: u16,
}

/// The next step of a connection after a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Read,
    /// The request runs when the data is loaded.
    Wait,
    Close,
}

/// The state that a client has set during the load.
#[derive(Debug, Default)]
pub(super) struct Handshake(About);

impl Handshake {
    pub(super) fn proto(&self) -> Proto {
        if self.0.is_resp3 { Proto::Three } else { Proto::Two }
    }

    /// Gives a new session this state. The permission for the database is checked at each command on it.
    pub(super) fn apply(self, session: &mut Session) {
        (session.proto, session.namespace, session.reads_replica) =
            (self.proto(), self.0.database, self.0.reads_replica);
        *session.client.about() = self.0;
    }

    pub(super) fn answer(
        &mut self,
        facts: Facts,
        command: &Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<Next, Fail> {
        match (command.name, args.len()) {
            (name, len) if !command.takes(len) => return Err(Fail::arity(name)),
            ("hello", len) if len <= 2 || len == 4 && is(&args[2], "SETNAME") => {
                let proto = proto_of(args, self.proto())?;
                if let Some(name) = args.get(3) {
                    self.0.name = checked_name(name)?;
                }
                self.0.is_resp3 = proto == Proto::Three;
                // The client gets its id after the load. No client has the id 0.
                write_hello(proto, 0, (facts.mode(), facts.role), None, reply);
            }
            ("select", _) => {
                self.0.database = database(&args[1])?;
                reply.ok();
            }
            ("readonly" | "readwrite", _) => {
                self.0.reads_replica = command.name == "readonly";
                reply.ok();
            }
            ("client", 3) if is(&args[1], "SETNAME") => {
                self.0.name = checked_name(&args[2])?;
                reply.ok();
            }
            ("client", 4) if is(&args[1], "SETINFO") => {
                set_info(&mut self.0, &args[2], &args[3])?;
                reply.ok();
            }
            ("client", _) if find_subcommand("CLIENT", &args[1]).is_none() => {
                other_subcommand("CLIENT", args, reply)?
            }
            ("echo", _) => reply.bulk(&args[1]),
            ("info", _) => reply.verbatim(&facts.info()),
            ("role", _) => facts.write_role(reply),
            ("quit", _) => {
                reply.ok();
                return Ok(Next::Close);
            }
            ("monitor" | "replconf", _) => return Ok(Next::Wait),
            _ if command.has(Flag::Loading) && command.group != "server" => return Ok(Next::Wait),
            _ => return Err(LOADING),
        }
        Ok(Next::Read)
    }
}

impl Facts {
    fn mode(self) -> &'static str {
        if self.is_cluster { "cluster" } else { "standalone" }
    }

    fn write_role(self, reply: &mut Reply<'_>) {
        if self.role == Role::Replica {
            return LinkReport::default().write_role(reply);
        }
        reply.array(3);
        reply.bulk(b"master");
        reply.int(0);
        reply.array(0);
    }

    fn info(self) -> String {
        let (role, link) = match self.role {
            Role::Primary => ("master", String::new()),
            Role::Replica => ("slave", LinkReport::default().info()),
        };
        format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nserver_name:{}\r\nemberkeep_version:{}\r\n\
             redis_mode:{}\r\nprocess_id:{}\r\ntcp_port:{}\r\n\r\n\
             # Persistence\r\nloading:1\r\nasync_loading:0\r\n\r\n\
             # Replication\r\nrole:{role}\r\n{link}connected_slaves:0\r\n\r\n\
             # Cluster\r\ncluster_enabled:{}\r\n\r\n# Keyspace\r\nemberkeep_loading:1\r\n",
            name::PRODUCT,
            name::VERSION,
            self.mode(),
            std::process::id(),
            self.port,
            u8::from(self.is_cluster),
        )
    }
}
