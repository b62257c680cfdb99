//! The directory of a test, the conditions of its nodes, and the tools that run there.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use tempfile::TempDir;

use super::{
    Node, Run, Security, budget,
    lan::Lan,
    process::{binary, isolated},
};

/// Clones share the directory. The directory is deleted with the last clone or node.
#[derive(Clone)]
pub struct Site {
    dir: Arc<TempDir>,
    pub security: Security,
    /// The program of nodes and tools.
    pub binary: PathBuf,
    /// Flags of every node.
    pub flags: Vec<String>,
    pub(super) lan: Option<Arc<Lan>>,
    pub(super) disk_megabytes: Option<u64>,
}

impl Site {
    pub fn new() -> Site {
        Site::with(Security::Plain)
    }

    pub fn with(security: Security) -> Site {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap().into();
        Site { dir, security, binary: binary().to_owned(), flags: vec![], lan: None, disk_megabytes: None }
    }

    /// Gives each node a [host](Node::host), whose links can be slow, lossy or cut. Needs the namespaces of `.ci/run network`.
    pub fn on_lan(self) -> Site {
        Site { lan: Some(Lan::new().into()), ..self }
    }

    /// Gives each node a [disk](Node::disk) that can be filled and frozen. Needs root.
    pub fn with_disks(self, megabytes: u64) -> Site {
        Site { disk_megabytes: Some(megabytes), ..self }
    }

    /// The working directory of nodes and tools.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir().join(name)
    }

    /// Deletes a file or a directory.
    pub fn remove(&self, name: &str) {
        fs::remove_dir_all(self.path(name)).or_else(|_| fs::remove_file(self.path(name))).unwrap();
    }

    /// A node that does not run yet. The node's data directory is `name`, which is relative to the site or absolute.
    pub fn node(&self, name: impl AsRef<Path>, flags: &[&str]) -> Node {
        Node::on_site(self.clone(), name.as_ref(), flags)
    }

    /// Starts a [`node`](Self::node), and waits until it serves.
    #[track_caller]
    pub fn start(&self, name: impl AsRef<Path>, flags: &[&str]) -> Node {
        let mut node = self.node(name, flags);
        node.serve();
        node
    }

    /// A tool with the admin key.
    pub fn command(&self, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Command {
        budget::reserve(1);
        let mut command = isolated(&self.binary);
        command.current_dir(self.dir()).envs(self.security.tool_variables()).args(arguments);
        command
    }

    /// A [`command`](Self::command) from a line without quotes.
    pub fn tool(&self, line: &str) -> Command {
        self.command(line.split_whitespace())
    }

    /// Runs a [`tool`](Self::tool) to its end.
    pub fn run(&self, line: &str) -> Run {
        Run::of(&mut self.tool(line))
    }
}
