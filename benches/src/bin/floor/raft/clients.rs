//! Serves writes over HTTP and RESP, and proposes all that wait as one group.

use std::{
    io,
    net::TcpListener,
    sync::{Mutex, MutexGuard},
};

use axum::{
    body::Bytes,
    handler::HandlerWithoutStateExt,
    http::{StatusCode, Uri},
    serve::ListenerExt,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::{Notify, oneshot},
};

use super::{Group, Raft, register};
use crate::{Map, READ_LEN, wire::Request};

#[derive(Default)]
struct Leader {
    state: Mutex<State>,
    joined: Notify,
}

#[derive(Default)]
struct State {
    map: Map,
    group: Vec<u8>,
    waiting: Vec<oneshot::Sender<()>>,
}

pub(super) async fn serve(raft: Raft, http: TcpListener, resp: TcpListener) -> io::Result<()> {
    let (leader, resp): (&Leader, _) = (Box::leak(Box::default()), register(resp)?);
    let put = move |uri: Uri, value: Bytes| async move {
        leader.put(uri.path().as_bytes(), &value);
        leader.commit().await.map_or(StatusCode::SERVICE_UNAVAILABLE, |()| StatusCode::NO_CONTENT)
    };
    let http = register(http)?.tap_io(|stream| _ = stream.set_nodelay(true));
    tokio::spawn(axum::serve(http, put.into_make_service()).into_future());
    tokio::spawn(async move {
        while let Ok((stream, _)) = resp.accept().await {
            tokio::spawn(leader.serve_resp(stream));
        }
    });
    tokio::spawn(leader.propose(raft)).await?
}

impl Leader {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    fn put(&self, key: &[u8], value: &[u8]) {
        let mut state = self.lock();
        state.map.put(key, value);
        for part in [key, value] {
            state.group.extend((part.len() as u32).to_le_bytes());
            state.group.extend_from_slice(part);
        }
    }

    /// Waits until a quorum has all writes so far.
    async fn commit(&self) -> io::Result<()> {
        let (done, committed) = oneshot::channel();
        self.lock().waiting.push(done);
        self.joined.notify_one();
        committed.await.map_err(io::Error::other)
    }

    async fn propose(&self, raft: Raft) -> io::Result<()> {
        loop {
            self.joined.notified().await;
            // Lets the answered clients join. A lone client waits for no other.
            let mut joined = 1;
            while self.lock().waiting.len() > joined {
                joined = self.lock().waiting.len();
                tokio::task::yield_now().await;
            }
            let waiting = std::mem::take(&mut self.lock().waiting);
            if !waiting.is_empty() {
                let group = Group(Bytes::copy_from_slice(self.lock().group.drain(..).as_slice()));
                raft.client_write(group).await.map_err(io::Error::other)?;
                waiting.into_iter().for_each(|done| _ = done.send(()));
            }
        }
    }

    async fn serve_resp(&self, mut stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let (mut input, mut output) = (Vec::with_capacity(READ_LEN), Vec::new());
        while stream.read_buf(&mut input).await? > 0 {
            let mut rest = &input[..];
            while let Some(request) = Request::take(&mut rest) {
                request.value.inspect(|value| self.put(request.key, value));
                request.reply(&[], &mut output);
            }
            input.drain(..input.len() - rest.len());
            self.commit().await?;
            stream.write_all(&output).await?;
            output.clear();
        }
        Ok(())
    }
}
