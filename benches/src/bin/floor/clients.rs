//! Serves writes over HTTP and RESP with tokio and axum, in one thread, and commits all that wait as one group.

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
    runtime::{Builder, Runtime},
    sync::{Notify, oneshot},
};

use crate::{Map, READ_LEN, wire::Request};

#[derive(Default)]
struct Server {
    state: Mutex<State>,
    joined: Notify,
}

#[derive(Default)]
struct State {
    map: Map,
    group: Vec<u8>,
    waiting: Vec<oneshot::Sender<()>>,
}

/// Serves both ports. `commit` makes a group of length-prefixed keys and values durable.
pub(crate) fn serve<F>(
    http: TcpListener,
    resp: TcpListener,
    commit: impl FnMut(&mut Vec<u8>) -> F + Send + 'static,
) -> io::Result<()>
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let runtime = runtime()?;
    let _entered = runtime.enter();
    let (server, resp): (&Server, _) = (Box::leak(Box::default()), register(resp)?);
    let put = move |uri: Uri, value: Bytes| async move {
        server.put(uri.path().as_bytes(), &value);
        server.wait().await.map_or(StatusCode::SERVICE_UNAVAILABLE, |()| StatusCode::NO_CONTENT)
    };
    let http = register(http)?.tap_io(|stream| _ = stream.set_nodelay(true));
    tokio::spawn(axum::serve(http, put.into_make_service()).into_future());
    tokio::spawn(async move {
        while let Ok((stream, _)) = resp.accept().await {
            tokio::spawn(server.serve_resp(stream));
        }
    });
    runtime.block_on(tokio::spawn(server.commit_all(commit)))?
}

impl Server {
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

    /// Waits until all writes so far are durable.
    async fn wait(&self) -> io::Result<()> {
        let (done, committed) = oneshot::channel();
        self.lock().waiting.push(done);
        self.joined.notify_one();
        committed.await.map_err(io::Error::other)
    }

    async fn commit_all<F: Future<Output = io::Result<()>>>(
        &self,
        mut commit: impl FnMut(&mut Vec<u8>) -> F,
    ) -> io::Result<()> {
        loop {
            self.joined.notified().await;
            // Lets the clients that were just answered join the group. A lone client does not wait.
            let mut joined = 1;
            while self.lock().waiting.len() > joined {
                joined = self.lock().waiting.len();
                tokio::task::yield_now().await;
            }
            let waiting = std::mem::take(&mut self.lock().waiting);
            if !waiting.is_empty() {
                let committed = commit(&mut self.lock().group);
                self.lock().group.clear();
                committed.await?;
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
                let Some(value) = request.value else {
                    // This also answers the `INFO` with which `emberkeep bench` begins.
                    request.reply(self.lock().map.get(request.key), &mut output);
                    continue;
                };
                self.put(request.key, value);
                request.reply(&[], &mut output);
            }
            input.drain(..input.len() - rest.len());
            self.wait().await?;
            stream.write_all(&output).await?;
            output.clear();
        }
        Ok(())
    }
}

pub(crate) fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

pub(crate) fn register(listener: TcpListener) -> io::Result<tokio::net::TcpListener> {
    listener.set_nonblocking(true)?;
    tokio::net::TcpListener::from_std(listener)
}
