//! The permission check: whether a user, or an API key, may run a request.
//!
//! An API key is a preset selector. If it is for a part of the data, it has one more condition than rules can state: the arguments
//! of a command without keys must show that it stays within that part.

use crate::{
    glob,
    node::access::{Grant, Right},
    resp::{
        acl::{
            category::Categories,
            log::{Refusal, kept},
            rules::{KeyAccess, Permissions, Selector, Subject},
        },
        client::Blocking,
        command::{
            categories,
            control::Control,
            flag::Flag,
            key_spec::{KeySpec, KeyUse, option_values},
            row::Command,
            subcommand::{Subcommand, find_subcommand, full_name},
        },
        events::{
            channels::{EVERYTHING, NOTIFICATIONS, keyspace_of},
            hub::INVALIDATE,
            sentinel::is_of_sentinel,
        },
        fail::{Done, Fail},
        session::Session,
        shared::Shared,
        wire::{
            number,
            request::{Args, is},
        },
    },
};

/// Why a request is refused. If several selectors refuse it, the variant that is declared last is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Denial<'a> {
    /// The database is not permitted. `None`: the request needs all databases.
    Database(Option<i64>),
    /// The command is not permitted. Holds the role that an API key needs for it.
    Command(Right),
    Key(&'a [u8]),
    Channel(&'a [u8]),
    /// This option of `SORT` could read any key.
    SortPattern(&'static str),
    /// The request could reach data outside the part that the API key is limited to.
    Unconfined,
}

type Decision<'a> = Result<(), Denial<'a>>;

/// Where a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Context {
    TopLevel,
    Multi,
    Script,
}

/// Checks the login of a client, which may have been revoked meanwhile, and counts the command for the rate limit.
///
/// # Errors
/// `NOAUTH`, `NOPERM`, or too many commands.
#[inline]
pub(crate) fn check(control: &mut Control<'_>, command: &Command, args: Args<'_>) -> Done {
    let (node, session) = (&control.shared.node, &mut *control.session);
    if command.needs == Right::Anyone || session.pass.as_ref().is_some_and(|pass| node.access().is_free(pass))
    {
        return Ok(());
    }
    check_pass(control, command, args)
}

fn check_pass(control: &mut Control<'_>, command: &Command, args: Args<'_>) -> Done {
    let (node, session) = (&control.shared.node, &mut *control.session);
    session.has_pass(control.shared);
    let pass = session.pass.as_ref().ok_or(Fail::NO_AUTH)?;
    if session.blocking == Blocking::No && session.rerun.is_none() {
        node.access().count_request(pass, session.client.peer.ip())?;
    }
    let context = if session.queue.is_some() { Context::Multi } else { Context::TopLevel };
    check_in(context, control.shared, session, Request { database: session.namespace, command, args })
}

/// Checks a request of a client whose login is current, and logs a refusal.
#[inline]
pub(crate) fn check_in(context: Context, shared: &Shared, session: &Session, request: Request<'_>) -> Done {
    request.decide(&session.permissions).map_err(|denial| refuse(context, shared, session, request, denial))
}

#[cold]
fn refuse(
    context: Context,
    shared: &Shared,
    session: &Session,
    request: Request<'_>,
    denial: Denial<'_>,
) -> Fail {
    let permissions = &session.permissions;
    let (reason, object) = match denial {
        Denial::Key(name) => ("key", kept(name)),
        Denial::Channel(name) => ("channel", kept(name)),
        Denial::Database(Some(number)) => ("database", number.to_string().into()),
        Denial::Database(None) => ("database", request.name().into()),
        _ => ("command", request.name().into()),
    };
    let refusal = Refusal {
        reason,
        context: ["toplevel", "multi", "lua"][context as usize],
        object,
        user: permissions.name.clone().into(),
    };
    session.log_refusal(shared, request.command.name, refusal);
    let code = match denial {
        _ if permissions.api_key.is_some() => "NOPERM",
        Denial::SortPattern(_) => "ERR",
        _ if context == Context::Script => "ERR ACL failure in script:",
        _ => "NOPERM",
    };
    Fail::Text(format!("{code} {}", request.explain(permissions, denial, false)).into())
}

/// A command with the right number of arguments, in a database.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request<'a> {
    pub database: u16,
    pub command: &'a Command,
    pub args: Args<'a>,
}

impl<'a> Request<'a> {
    #[inline]
    pub(crate) fn decide(self, permissions: &Permissions) -> Decision<'a> {
        if permissions.is_unlimited || self.command.needs == Right::Anyone {
            return Ok(());
        }
        let (part, mut denial) = (permissions.limited_key().map(|grant| &**grant), None);
        for selector in &permissions.selectors {
            let Err(own) = self.check(selector, part) else { return Ok(()) };
            denial = denial.max(Some(own));
        }
        Err(denial.unwrap_or(Denial::Command(self.command.needs)))
    }

    pub(crate) fn subcommand(self) -> Option<&'static Subcommand> {
        find_subcommand(self.command.name, self.args.get(1)?)
    }

    pub(crate) fn name(self) -> String {
        full_name(self.command.name, self.subcommand())
    }

    /// Checks the request against one selector. `part` is the API key, if it is limited.
    fn check(self, selector: &Selector, part: Option<&Grant>) -> Decision<'a> {
        let (Request { command, args, .. }, subcommand) = (self, self.subcommand());
        let categories = categories::of(command, subcommand);
        require(!command.has(Flag::AnyKey), Denial::Command(Right::Admin))?;
        self.check_databases(selector, categories)?;
        let needs = match subcommand.and_then(|row| row.right) {
            // Such a subcommand changes what all clients share.
            Some(Right::Writer) if part.is_some() => Right::Admin,
            right => right.unwrap_or(command.needs),
        };
        require(
            selector.has_command(Subject { name: command.name, first_arg: args.get(1), categories, needs }),
            Denial::Command(needs),
        )?;
        self.check_keys(selector, subcommand.map_or(command.uses, |row| row.key.as_slice()))?;
        for name in self.channels().iter() {
            match part {
                Some(grant) => self.confine_channel(grant, name)?,
                None => require(
                    selector.has_channel(name, command.has(Flag::ChannelPatterns)),
                    Denial::Channel(name),
                )?,
            }
        }
        part.map_or(Ok(()), |grant| self.confine(grant))
    }

    fn check_databases(self, selector: &Selector, categories: Categories) -> Decision<'a> {
        let (Request { command, args, .. }, check) =
            (self, |number| require(selector.has_database(number), Denial::Database(Some(number))));
        // The command itself refuses an argument that is not a number.
        let named = |at: usize| args.get(at).and_then(number::integer).map_or(Ok(()), check);
        match command.name {
            _ if selector.has_all_databases() => return Ok(()),
            "select" => return named(1),
            "swapdb" => return named(1).and(named(2)),
            _ if command.has(Flag::AllDatabases) => return Err(Denial::Database(None)),
            "move" => named(2)?,
            "copy" => (3..args.len()).filter(|at| is(&args[*at], "DB")).try_for_each(|at| named(at + 1))?,
            "cluster" if is(&args[1], "GETKEYSINSLOT") || is(&args[1], "COUNTKEYSINSLOT") => {}
            _ if categories.intersects(Categories::READ | Categories::WRITE) => {}
            _ if command.has(Flag::NoData)
                || self.subcommand().is_some() && !categories.contains(Categories::KEYSPACE)
                || command.has(Flag::PubSub)
                || categories.contains(Categories::ADMIN) =>
            {
                return Ok(());
            }
            _ => {}
        }
        check(self.database.into())
    }

    /// Checks the keys of the request. `uses` has the use of each key in order; its last element covers all further keys.
    fn check_keys(self, selector: &Selector, uses: &[KeyUse]) -> Decision<'a> {
        let Request { command, args, .. } = self;
        if let Some(others) = uses.last().filter(|used| **used != KeyUse::Channel) {
            for (at, key) in command.keys.of(args).into_iter().enumerate() {
                require(
                    selector.has_key(key, self.access(*uses.get(at).unwrap_or(others))),
                    Denial::Key(key),
                )?;
            }
        }
        if matches!(command.keys, KeySpec::Sort) && !selector.has_all_keys(KeyAccess::READ) {
            for option in ["BY", "GET"] {
                require(
                    option_values(args, 2, &[option]).all(|pattern| !pattern.contains(&b'*')),
                    Denial::SortPattern(option),
                )?;
            }
        }
        Ok(())
    }

    fn access(self, used: KeyUse) -> KeyAccess {
        let has = |from, options: &[&str]| {
            self.args.from(from).iter().any(|word| options.iter().any(|option| is(word, option)))
        };
        match (used, self.command.name) {
            (KeyUse::Inspect | KeyUse::Channel, _) => KeyAccess::empty(),
            (KeyUse::Read | KeyUse::ReadAndTouch, _) => KeyAccess::READ,
            (KeyUse::MayChange, "bitfield") if !has(2, &["SET", "INCRBY"]) => KeyAccess::READ,
            (KeyUse::MayChange, "set") if !has(3, &["GET", "IFEQ", "IFNE", "IFDEQ", "IFDNE"]) => {
                KeyAccess::WRITE
            }
            (KeyUse::MayChange, "delex") if self.args.len() == 2 => KeyAccess::WRITE,
            (KeyUse::Merge | KeyUse::Change | KeyUse::MayChange | KeyUse::Take, _) => KeyAccess::all(),
            (
                KeyUse::Insert
                | KeyUse::Update
                | KeyUse::Remove
                | KeyUse::Create
                | KeyUse::Replace
                | KeyUse::Delete,
                _,
            ) => KeyAccess::WRITE,
        }
    }

    fn channels(self) -> Args<'a> {
        if self.command.has(Flag::Publishes) {
            self.args.range(1, 2)
        } else if self.command.has(Flag::Subscribes) {
            self.args.from(1)
        } else {
            self.args.range(0, 0)
        }
    }

    /// A limited API key also hears the notifications of its own keys, and the channels that the server filters for it.
    fn confine_channel(self, grant: &Grant, name: &'a [u8]) -> Decision<'a> {
        let (begin, subscribes) = (glob::literal_prefix(name), self.command.has(Flag::Subscribes));
        if subscribes && (is_of_sentinel(name) || name == INVALIDATE)
            || self.command.has(Flag::ChannelPatterns) && name == EVERYTHING
        {
            return Ok(());
        }
        if let Some((database, key)) = keyspace_of(begin).filter(|_| subscribes) {
            require(grant.check_database(database).is_ok(), Denial::Database(Some(database.into())))?;
            return require(key.starts_with(&grant.prefix), Denial::Key(key));
        }
        // Notifications name the changed keys of each database.
        let may_notify =
            begin.starts_with(NOTIFICATIONS) || begin.len() < name.len() && NOTIFICATIONS.starts_with(begin);
        require(!may_notify || grant.databases.is_empty(), Denial::Unconfined)?;
        require(begin.starts_with(&grant.prefix), Denial::Channel(name))
    }

    fn confine(self, grant: &Grant) -> Decision<'a> {
        let Request { command, args, .. } = self;
        let begins = |at: Option<usize>| {
            let name = at.and_then(|at| args.get(at)).unwrap_or_default();
            require(name.starts_with(&grant.prefix), Denial::Key(name))
        };
        let is_confined = match command.name {
            "cluster" if is(&args[1], "GETKEYSINSLOT") || is(&args[1], "COUNTKEYSINSLOT") => {
                grant.prefix.is_empty()
            }
            _ if command.has(Flag::NoData) || self.channels().len() > 0 => true,
            "select" => true,
            "keys" => return begins(Some(1)),
            "memory" => return begins(Some(2)),
            "scan" => {
                return begins(
                    (2..args.len()).step_by(2).rfind(|at| is(&args[*at], "MATCH")).map(|at| at + 1),
                );
            }
            _ if command.has(Flag::WholeDatabase) => grant.prefix.is_empty(),
            "move" => grant.databases.is_empty(),
            "copy" => grant.databases.is_empty() || !args.from(3).iter().any(|word| is(word, "DB")),
            // Each command that a script calls is checked by itself.
            _ => command.has(Flag::NoMandatoryKeys) || !command.keys.of(args).is_empty(),
        };
        require(is_confined, Denial::Unconfined)
    }

    /// The message for a denial. For a user it is Valkey's text. `names_object` names the key or channel, as `ACL DRYRUN` does.
    pub(crate) fn explain(self, permissions: &Permissions, denial: Denial<'_>, names_object: bool) -> String {
        let (user, command) = (&permissions.name, self.name());
        if let Some(grant) = &permissions.api_key {
            let refusal = match denial {
                Denial::Command(needs) => grant.check(needs),
                Denial::Database(Some(number)) => grant.check_database(number.try_into().unwrap_or(u16::MAX)),
                Denial::Key(name) | Denial::Channel(name) => grant.check_name(name),
                _ => Ok(()),
            };
            return refusal.map_or_else(
                |error| error.detail().to_owned(),
                |()| format!("'{command}' could reach data that the key of {user} does not allow"),
            );
        }
        let (kind, object) = match denial {
            Denial::Command(_) | Denial::Unconfined => {
                return format!("User {user} has no permissions to run the '{command}' command");
            }
            Denial::SortPattern(option) => {
                return format!("{option} option of SORT denied due to insufficient ACL permissions.");
            }
            Denial::Database(number) => {
                ("database", format!("database {}", number.map_or(command, |number| number.to_string())))
            }
            Denial::Key(name) => ("a key", format!("the '{}' key", String::from_utf8_lossy(name))),
            Denial::Channel(name) => {
                ("a channel", format!("the '{}' channel", String::from_utf8_lossy(name)))
            }
        };
        if names_object {
            format!("User {user} has no permissions to access {object}")
        } else {
            format!("No permissions to access {kind}")
        }
    }
}

fn require(holds: bool, otherwise: Denial<'_>) -> Decision<'_> {
    if holds { Ok(()) } else { Err(otherwise) }
}

#[cfg(test)]
mod tests;
