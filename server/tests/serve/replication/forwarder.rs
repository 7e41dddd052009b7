//! A TCP forwarder, which gives a destination a fixed address and can disturb its connections.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

#[derive(Default)]
pub(crate) struct State {
    /// Without a target, new connections are closed.
    pub(crate) target: Option<SocketAddr>,
    pub(super) connections: usize,
    /// The bytes that were forwarded to the target.
    pub(super) bytes: usize,
    /// The responses on connections up to this number are discarded.
    pub(super) muted_up_to: usize,
    /// A byte that is changed the next time that it is sent eight times in a row.
    pub(super) corrupt: Option<u8>,
    is_stopped: bool,
}

pub(crate) struct Forwarder {
    pub(crate) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Forwarder {
    pub(crate) fn new(target: Option<SocketAddr>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let state = Arc::new(Mutex::new(State { target, ..State::default() }));
        let forwarder = Self { address: listener.local_addr().unwrap(), state: Arc::clone(&state) };
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let mut locked = state.lock().unwrap();
                if locked.is_stopped {
                    return;
                }
                let Some(Ok(server)) = locked.target.map(TcpStream::connect) else { continue };
                locked.connections += 1;
                let (number, requests, responses) =
                    (locked.connections, Arc::clone(&state), Arc::clone(&state));
                copy(&client, &server, move |bytes| {
                    let mut state = requests.lock().unwrap();
                    state.bytes += bytes.len();
                    let found =
                        state.corrupt.and_then(|byte| bytes.windows(8).position(|run| run == [byte; 8]));
                    if let Some(index) = found {
                        (bytes[index], state.corrupt) = (!bytes[index], None);
                    }
                    true
                });
                copy(&server, &client, move |_| number > responses.lock().unwrap().muted_up_to);
            }
        });
        forwarder
    }

    pub(crate) fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.state().is_stopped = true;
        let _woken = TcpStream::connect(self.address);
    }
}

/// Copies the bytes that `inspect` accepts, and then closes both sockets.
fn copy(from: &TcpStream, to: &TcpStream, mut inspect: impl FnMut(&mut [u8]) -> bool + Send + 'static) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    thread::spawn(move || {
        let (mut buffer, _set) = (vec![0; 16 << 10], to.set_nodelay(true));
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            if inspect(&mut buffer[..count]) && to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        let _closed = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    });
}
