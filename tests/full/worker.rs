//! A client on a disk that fills up. Each change is taken, or refused because the disk is full: any other answer fails the test.

use std::io;

use emberkeep::internal::tool::crash_test::random::Random;

use crate::support::{Book, ReplyExt, book::noise, client::Reply, endpoint::Http};

/// One client with keys of its own.
pub struct Worker {
    pub book: Book,
    id: u64,
    count: u64,
    random: Random,
}

impl Worker {
    pub fn new(id: u64) -> Worker {
        Worker { book: Book::default(), id, count: 0, random: Random::new(id) }
    }

    /// Writes 64 B to 12 KiB that depend on the key, and do not compress.
    pub fn put(&mut self, client: &mut Http, key: &str) -> io::Result<Reply> {
        let seed = key.bytes().fold(7, |seed, byte| Random::new(seed ^ u64::from(byte)).next());
        let value = noise(seed, 8 * Random::new(seed).within(8..1536) as usize);
        let reply = self.book.put(client, key, &value)?;
        assert!(matches!(reply.status, 201 | 204 | 507), "{key}: {} {}", reply.status, reply.text());
        Ok(reply)
    }

    pub fn delete(&mut self, client: &mut Http, key: &str) -> io::Result<Reply> {
        let reply = self.book.delete(client, key)?;
        assert!(matches!(reply.status, 204 | 507), "{key}: {} {}", reply.status, reply.text());
        Ok(reply)
    }

    fn put_new(&mut self, client: &mut Http) -> io::Result<Reply> {
        self.count += 1;
        self.put(client, &format!("worker-{}-{}", self.id, self.count))
    }

    /// Writes new keys until one is refused. Returns that reply.
    pub fn write_until_refused(&mut self, client: &mut Http) -> Reply {
        std::iter::repeat_with(|| self.put_new(client).unwrap()).find(|reply| reply.status == 507).unwrap()
    }

    /// Deletes some keys. Returns how many deletes were refused.
    pub fn delete_some(&mut self, client: &mut Http) -> usize {
        let some = self.book.present().into_iter().take(5);
        some.filter(|key| self.delete(client, key).unwrap().status != 204).count()
    }

    /// Writes a new key, or deletes one.
    pub fn change(&mut self, client: &mut Http) -> io::Result<Reply> {
        let present = self.book.present();
        if self.random.chance(30) && !present.is_empty() {
            let at = self.random.within(0..present.len() as u64) as usize;
            self.delete(client, &present[at])
        } else {
            self.put_new(client)
        }
    }
}
