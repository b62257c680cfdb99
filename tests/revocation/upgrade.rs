//! Revocations in a set with members of the last release.

use std::path::Path;

use super::{ALL_RIGHTS, add_key, expect_logins, insist, site, wait_login, write_users};
use crate::support::{
    Cluster, Security,
    process::{binary, release},
    security::ADMIN_KEY,
};

/// A set, and the logins that it must accept and refuse.
struct Mixed {
    set: Cluster,
    password: String,
    revoked: Vec<String>,
}

impl Mixed {
    fn check(&self) {
        let revoked = Vec::from_iter(self.revoked.iter().map(String::as_str));
        expect_logins(&self.set, &[ADMIN_KEY, "kept pw", &self.password], &revoked);
    }

    fn restart(&mut self, node: usize, binary: &Path) {
        println!("node{node} restarts as {}", binary.display());
        self.set[node].stop();
        self.set[node].site.binary = binary.into();
        self.set[node].serve();
        self.check();
    }

    /// Revokes in every way through this node, as a user. Each round has its own users in the ACL files.
    fn revoke(&mut self, round: usize, primary: usize, through: usize) {
        println!("round {round}: node{through} revokes, and node{primary} is the primary");
        self.set.transfer(primary);
        let run = |line: String| insist(&self.set[through..=through], "kept pw", &line);
        run(format!("ACL SETUSER added{round} on >pw {ALL_RIGHTS}"));
        let mut logins =
            ["added", "deleted", "off", "changed"].map(|user| format!("{user}{round} pw")).to_vec();
        logins.push(add_key(&self.set[through], "shop"));
        logins.push(std::mem::replace(&mut self.password, format!("password{round}")));
        for node in self.set.iter() {
            logins.iter().for_each(|login| drop(wait_login(node, login)));
        }
        run(format!("ACL DELUSER added{round} deleted{round}"));
        run(format!("ACL SETUSER off{round} off"));
        run(format!("ACL SETUSER changed{round} resetpass >new"));
        run(format!("CONFIG SET requirepass {}", self.password));
        self.set[through].insist("DELETE", "/v1/api-keys/shop", b"");
        self.revoked.extend(logins);
        self.check();
    }
}

#[test]
#[ignore = "needs EMBERKEEP_RELEASE_BINARY"]
fn old_and_new_members_revoke_and_neither_an_upgrade_nor_a_downgrade_restores_access() {
    let (old, new) = (&release(), binary());
    let users =
        (0..6).flat_map(|round| ["deleted", "off", "changed"].map(|user| format!("{user}{round} >pw")));
    let mut lines = Vec::from_iter(users.chain(["kept >pw".into()]));
    let mut set = Cluster::plan(&site(Security::TlsAndKeys), &[3], &["--requirepass=first"]);
    for node in set.iter_mut() {
        node.site.binary = old.clone();
        write_users(node, &lines);
    }
    let mut mixed = Mixed { set: set.start(), password: "first".into(), revoked: vec![String::new()] };
    mixed.check();
    mixed.revoke(0, 0, 0);

    mixed.restart(1, new);
    // The warning about the node's outdated settings.
    mixed.set[1].says("changed0");
    for (round, primary, through) in [(1, 0, 1), (2, 0, 2), (3, 1, 0), (4, 1, 1)] {
        mixed.revoke(round, primary, through);
    }
    mixed.restart(2, old);
    mixed.restart(1, old);
    mixed.restart(1, new);
    mixed.restart(2, new);

    // A node applies an edit of its file.
    lines.push("unknown >pw".into());
    write_users(&mut mixed.set[0], &lines);
    mixed.restart(0, new);
    mixed.set.iter().for_each(|node| drop(wait_login(node, "unknown pw")));
    mixed.revoke(5, 1, 2);
    mixed.restart(2, old);
    mixed.set.transfer(2);
    mixed.check();
}
