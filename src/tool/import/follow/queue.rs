//! A pipe of any capacity, in temporary files. A slow target must not make the source buffer its stream, which it would give up.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, Read},
    os::unix::fs::FileExt,
    sync::Arc,
};

use crate::sync::{Condvar, Mutex};

/// The size of each file. A file is deleted when it has been read.
const FILE_LEN: u64 = 64 << 20;

#[derive(Debug, Default)]
struct State {
    /// The files, each with its length.
    files: VecDeque<(Arc<File>, u64)>,
    /// Bytes of the first file that were read.
    read: u64,
    is_closed: bool,
}

impl State {
    fn is_empty(&self) -> bool {
        self.files.len() <= 1 && self.files.front().is_none_or(|(_, len)| self.read == *len)
    }
}

/// A queue of bytes for one writer and one reader.
#[derive(Debug, Default)]
pub(super) struct Queue(Mutex<State>, Condvar);

impl Queue {
    pub(super) fn push(&self, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let mut state = self.0.lock();
        if state.files.back().is_none_or(|(_, len)| *len >= FILE_LEN) {
            state.files.push_back((Arc::new(tempfile::tempfile()?), 0));
        }
        let (file, len) = state.files.back_mut().expect("it was just added");
        file.write_all_at(bytes, *len)?;
        *len += bytes.len() as u64;
        self.1.notify_one();
        Ok(())
    }

    /// Closes the queue. The reader gets the remaining bytes, and then end of file.
    pub(super) fn close(&self) {
        self.0.lock().is_closed = true;
        self.1.notify_one();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

impl Read for &Queue {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.1.wait_while(self.0.lock(), |state| state.is_empty() && !state.is_closed);
        if state.is_empty() {
            return Ok(0);
        }
        if state.read == state.files[0].1 {
            state.files.pop_front();
            state.read = 0;
        }
        let ((file, end), at) = (state.files[0].clone(), state.read);
        let len = buffer.len().min((end - at) as usize);
        state.read += len as u64;
        drop(state);
        file.read_exact_at(&mut buffer[..len], at).map(|()| len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_pass_in_order_and_read_files_are_deleted() {
        let (queue, mut piece) = (Queue::default(), vec![0; FILE_LEN as usize / 2 + 1]);
        (1..=3).for_each(|byte| queue.push(&vec![byte; piece.len()]).unwrap());
        queue.close();
        for byte in 1..=3 {
            (&queue).read_exact(&mut piece).unwrap();
            assert!(piece == vec![byte; piece.len()]);
        }
        assert_eq!(((&queue).read(&mut piece).unwrap(), queue.0.lock().files.len()), (0, 1));
    }
}
