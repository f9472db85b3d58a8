//! A slow line to a server on loopback, which can drop.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

/// Number of bytes that are forwarded at one time.
const PIECE_BYTES: usize = 8 << 10;

/// A proxy whose connections share one rate in each direction. Dropping it closes them.
pub struct Line {
    shared: Arc<Shared>,
    port: u16,
    url: String,
}

/// The times at which a line is down.
#[derive(Clone, Copy)]
pub struct Drops {
    /// The time from one drop to the next.
    pub every: Duration,
    /// The time for which it resets all connections, at the end of each such period.
    pub lasting: Duration,
}

struct Shared {
    /// Bytes per second.
    rate: u32,
    drops: Drops,
    begun: Instant,
    is_closed: AtomicBool,
    /// For each direction, the time at which it is free, and the bytes that it has carried.
    directions: [(Mutex<Instant>, AtomicU64); 2],
}

impl Line {
    /// Starts a line to the server in a store's URL, with a rate in bytes per second.
    pub fn before(url: &str, rate: u32, drops: Drops) -> Self {
        let (start, rest) = url.split_once("127.0.0.1:").expect("a server on loopback");
        let (server, end) = rest.split_once('&').expect("further options");
        let server: u16 = server.parse().expect("a port");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("the listener has an address").port();
        let begun = Instant::now();
        let directions = [(); 2].map(|()| (Mutex::new(begun), AtomicU64::new(0)));
        let shared = Arc::new(Shared { rate, drops, begun, is_closed: false.into(), directions });
        let line = shared.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !line.is_closed.load(Ordering::Relaxed)) {
                if let Some((period, server)) = line.period().zip(TcpStream::connect(("127.0.0.1", server)).ok()) {
                    let sockets = Arc::new([client, server]);
                    for direction in 0..2 {
                        let (line, sockets) = (line.clone(), sockets.clone());
                        thread::spawn(move || line.forward(&sockets, direction, period));
                    }
                }
            }
        });
        Self { shared, port, url: format!("{start}127.0.0.1:{port}&{end}") }
    }

    /// Returns the store's URL through this line.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the number of bytes that have reached the server.
    pub fn uploaded(&self) -> u64 {
        self.shared.directions[0].1.load(Ordering::Relaxed)
    }

    /// Returns the number of drops that have ended.
    pub fn drops(&self) -> u128 {
        self.shared.begun.elapsed().as_millis() / self.shared.drops.every.as_millis()
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::Relaxed);
        // This wakes the listener.
        let _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}

impl Shared {
    /// Returns the number of the current period, or `None` while the line is down.
    fn period(&self) -> Option<u128> {
        let (now, every) = (self.begun.elapsed().as_millis(), self.drops.every.as_millis());
        let is_up = now % every < every - self.drops.lasting.as_millis() && !self.is_closed.load(Ordering::Relaxed);
        is_up.then_some(now / every)
    }

    /// Copies bytes until a socket ends or the line drops.
    fn forward(&self, sockets: &[TcpStream; 2], direction: usize, period: u128) {
        let (mut from, mut to) = (&sockets[direction], &sockets[1 - direction]);
        let (free, carried) = &self.directions[direction];
        let mut piece = [0; PIECE_BYTES];
        while let Ok(length @ 1..) = from.read(&mut piece) {
            let arrival = {
                let mut free = free.lock().expect("no thread panics");
                *free = Instant::now().max(*free) + Duration::from_secs(length as u64) / self.rate;
                *free
            };
            thread::sleep(arrival.saturating_duration_since(Instant::now()));
            if self.period() != Some(period) || to.write_all(&piece[..length]).is_err() {
                break;
            }
            carried.fetch_add(length as u64, Ordering::Relaxed);
        }
        for socket in sockets {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}
