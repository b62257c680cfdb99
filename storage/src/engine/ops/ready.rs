//! Waiting for room after a write was refused as overloaded.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use crate::{
    engine::{
        core::{Background, Core, Engine},
        ops::{ack::block_on, write},
    },
    error::{ErrorKind, Result},
    tier::pressure::Mark,
    wal::staging::Urgency,
};

impl Engine {
    /// Resolves when there is room for a write of this many bytes of key and value, after a write
    /// was refused as overloaded.
    pub fn ready(&self, bytes: usize) -> Ready {
        Ready { core: self.core.clone(), bytes: bytes as u64 }
    }
}

/// Resolves when there is room for a write. See [`Engine::ready`].
#[derive(Debug)]
#[must_use = "room is there only when this resolves"]
pub struct Ready {
    core: Arc<Core>,
    bytes: u64,
}

impl Ready {
    /// Blocks this thread until there is room.
    ///
    /// # Errors
    /// `DiskFull` if the disk is; `Halted`; `Closed`.
    pub fn wait(mut self) -> Result<()> {
        block_on(|cx| Pin::new(&mut self).poll(cx))
    }

    fn try_now(&self) -> Result<bool> {
        let frame = write::frame_len_max(self.bytes);
        if self.core.background == Background::Manual {
            self.core.index.spill_down_to(Mark::Write)?;
        }
        let in_log = self.core.wal.admit(frame, self.core.removal_allowance(), Urgency::Write).map(drop);
        match in_log.and_then(|()| self.core.index.check_resident(Mark::Write)) {
            Ok(()) => Ok(!self.core.awaits_reserve(self.bytes)),
            Err(e) if e.kind() == ErrorKind::Overloaded => Ok(false),
            Err(e) => Err(e),
        }
    }
}

impl Future for Ready {
    type Output = Result<()>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if self.try_now()? {
            return Poll::Ready(Ok(()));
        }
        self.core.wal.register_for_room(cx.waker());
        if let Some((tier, _)) = self.core.index.tier() {
            tier.pressure.register(cx.waker());
        }
        // Room that was freed before the waker was registered did not wake this task: check again.
        if self.try_now()? { Poll::Ready(Ok(())) } else { Poll::Pending }
    }
}
