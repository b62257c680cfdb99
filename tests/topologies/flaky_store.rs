//! Backups in a mock of S3 that has no bulk delete, loses replies and is unavailable for a while.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use crate::support::{Run, Site};

#[derive(Default)]
struct Store {
    objects: BTreeMap<String, Vec<u8>>,
    /// The number of upcoming requests that get 503.
    refusals: u32,
}

fn tag(bytes: &[u8]) -> String {
    format!("\"{}\"", crc32fast::hash(bytes))
}

impl Store {
    /// Returns the status and the body. A conditional write that succeeds gets 500.
    fn answer(&mut self, head: &[String], body: Vec<u8>) -> (u16, Vec<u8>) {
        if let Some(left) = self.refusals.checked_sub(1) {
            self.refusals = left;
            return (503, vec![]);
        }
        let words: Vec<_> = head[0].split(' ').collect();
        let name = words[1].trim_start_matches("/backups/");
        match (words[0], name.split_once("prefix=")) {
            ("GET", Some((_, prefix))) => (200, self.list(&prefix.replace("%2F", "/")).into_bytes()),
            ("GET", None) => self.objects.get(name).map_or((404, vec![]), |bytes| (200, bytes.clone())),
            ("PUT", _) => {
                let condition = header(head, "if-match").or(header(head, "if-none-match"));
                let current = self.objects.get(name).map_or("*".to_owned(), |bytes| tag(bytes));
                if condition.is_some_and(|condition| condition != current) {
                    return (412, vec![]);
                }
                self.objects.insert(name.to_owned(), body);
                (if condition.is_some() { 500 } else { 200 }, vec![])
            }
            ("DELETE", _) => (self.objects.remove(name).map_or(404, |_| 204), vec![]),
            _ => (400, vec![]),
        }
    }

    fn list(&self, prefix: &str) -> String {
        let listed = self.objects.iter().filter(|(name, _)| name.starts_with(prefix)).map(|(name, bytes)| {
            let time = "<LastModified>2020-01-01T00:00:00Z</LastModified>";
            format!("<Contents><Key>{name}</Key><Size>{}</Size>{time}</Contents>", bytes.len())
        });
        format!("<ListBucketResult>{}</ListBucketResult>", listed.collect::<String>())
    }

    fn serve(&mut self, mut socket: &TcpStream) {
        let mut input = BufReader::new(socket);
        let head: Vec<_> =
            (&mut input).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        let mut body = vec![0; header(&head, "content-length").map_or(0, |len| len.parse().unwrap())];
        input.read_exact(&mut body).unwrap();
        let (status, body) = self.answer(&head, body);
        let head = format!(
            "HTTP/1.1 {status} -\r\nconnection: close\r\netag: {}\r\ncontent-length: {}\r\n\r\n",
            tag(&body),
            body.len()
        );
        socket.write_all(&[head.into_bytes(), body].concat()).unwrap();
    }
}

fn header<'h>(head: &'h [String], name: &str) -> Option<&'h str> {
    head.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

#[test]
fn a_backup_is_written_pruned_and_restored_in_a_flaky_store() {
    let (listener, store) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<Mutex<Store>>::default());
    let (endpoint, served) = (format!("http://{}", listener.local_addr().unwrap()), store.clone());
    thread::spawn(move || {
        listener.incoming().for_each(|socket| served.lock().unwrap().serve(&socket.unwrap()))
    });
    let site = Site::new();
    let run = |line: &str, variables: &[(&str, &str)]| {
        let mut tool = site.tool(line);
        tool.env_remove("AWS_ACCESS_KEY_ID").env("AWS_ENDPOINT_URL_S3", &endpoint);
        // A search for credentials must end at the mock too.
        tool.env("AWS_METADATA_ENDPOINT", &endpoint);
        Run::of(tool.envs(variables.iter().copied())).ok()
    };
    let keys = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
    let node = site.start("a", &[]);
    node.put("key", b"value");
    let backup = format!("backup {} s3://backups/a", node.url());
    run(&backup, &keys).unwrap();

    // The remains of an interrupted backup, beside the folder of this one.
    let description =
        store.lock().unwrap().objects.keys().find(|name| name.ends_with("/description")).cloned();
    let orphan = description.unwrap().replace("/description", "0/description");
    store.lock().unwrap().objects.insert(orphan.clone(), vec![]);
    run(&backup, &keys).unwrap();
    assert!(!store.lock().unwrap().objects.contains_key(&orphan));

    store.lock().unwrap().refusals = 5;
    run("restore s3://backups/a --to copy", &keys).unwrap();
    assert_eq!(site.start("copy", &[]).get("key"), Some("value".into()));
    let profile = [("AWS_PROFILE", "work"), ("AWS_ENDPOINT_URL", &endpoint)];
    assert!(run(&backup, &profile).unwrap_err().contains("AWS_PROFILE"));
}
