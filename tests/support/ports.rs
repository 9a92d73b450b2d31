//! TCP ports that stay reserved for a whole test, even while the listening node is dead.
//!
//! Port 0 would select an ephemeral port, which any outgoing connection could take while a killed
//! node is down, so the restart would fail. Ports therefore come from below the ephemeral range,
//! and a lock file per port excludes tests in other processes. The lock is released when the
//! process exits.

use std::fs::{File, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;

use crate::scale::Random;

/// The lowest port tried: above the registered ones of common services.
const FIRST: u64 = 15_000;
/// One above the highest port tried: the start of Linux's default range for outgoing connections.
const END: u64 = 32_768;

/// The ports in the member tables of `tests/fixtures`. A node that opens a fixture dials them, and
/// exits if a node of another test responds with its ID, so they are never reserved.
pub const IN_FIXTURES: &[u16] = &[
    15_027, 15_185, 15_195, 15_704, 15_911, 15_979, 16_273, 16_458, 16_646, 16_786, 17_054, 17_604,
    17_620, 17_717, 17_777, 17_814, 18_002, 18_164, 18_200, 18_322, 18_354, 18_434, 18_439, 18_453,
    18_601, 18_919, 19_018, 19_177, 19_649, 20_051, 20_214, 20_293, 20_429, 20_693, 20_701, 21_087,
    21_101, 21_509, 21_643, 21_697, 22_285, 22_305, 22_333, 23_095, 23_101, 24_056, 24_060, 24_070,
    24_577, 24_592, 24_595, 24_757, 24_797, 24_858, 24_993, 25_024, 25_071, 25_165, 25_273, 25_357,
    25_383, 25_438, 25_490, 25_633, 25_794, 25_800, 26_106, 26_251, 26_523, 26_688, 26_979, 27_287,
    27_543, 27_554, 27_558, 27_833, 27_861, 28_798, 29_028, 29_119, 29_411, 29_579, 29_645, 30_393,
    30_470, 30_667, 30_699, 30_908, 31_047, 31_158, 31_283, 31_410, 31_433, 31_660, 31_776, 31_803,
    31_815, 32_018, 32_233, 32_262, 32_322, 32_334, 32_620, 32_750,
];

/// A port on loopback that no other test gets while this value lives.
#[derive(Debug)]
pub struct Port {
    number: u16,
    _lock: File,
}

impl Port {
    /// Reserves a free port.
    ///
    /// # Panics
    /// When none of many random choices is free.
    #[must_use]
    pub fn reserve() -> Self {
        let mut random = Random::new(u64::from(std::process::id()) ^ Random::from_clock());
        (0..10_000)
            .find_map(|_| Self::try_reserve(u16::try_from(FIRST + random.below(END - FIRST)).ok()?))
            .expect("one of 10,000 random ports is free")
    }

    /// Its address on loopback.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.number))
    }

    fn try_reserve(number: u16) -> Option<Self> {
        if IN_FIXTURES.contains(&number) {
            return None;
        }
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(directory().join(number.to_string()))
            .ok()?;
        lock.try_lock().ok()?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, number)).ok()?;
        Some(Self {
            number,
            _lock: lock,
        })
    }
}

fn directory() -> PathBuf {
    let directory = std::env::temp_dir().join("holdfast-test-ports");
    std::fs::create_dir_all(&directory).expect("the temporary directory is writable");
    directory
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_a_fixture_lists_is_never_given() {
        let releases = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures");
        let files = (std::fs::read_dir(releases).unwrap())
            .filter_map(|release| std::fs::read_dir(release.unwrap().path()).ok())
            .flatten()
            .map(|file| file.unwrap().path());
        let mut listed = Vec::new();
        for archive in files.filter(|file| file.extension().is_some_and(|it| it == "gz")) {
            let mut gzip = std::process::Command::new("gzip");
            let unpacked = gzip.arg("-dc").arg(archive).output().unwrap().stdout;
            let text = String::from_utf8_lossy(&unpacked);
            let addresses = text.split("127.0.0.1:").skip(1);
            listed.extend(addresses.filter_map(|rest| rest.get(..5)?.parse::<u16>().ok()));
        }
        assert!(!listed.is_empty());
        listed.retain(|port| !IN_FIXTURES.contains(port) || Port::try_reserve(*port).is_some());
        assert_eq!(listed, [0; 0], "add these ports to IN_FIXTURES");
    }

    #[test]
    fn a_reserved_port_is_not_given_twice() {
        let ports: Vec<Port> = (0..50).map(|_| Port::reserve()).collect();
        for port in &ports {
            assert!(
                Port::try_reserve(port.number).is_none(),
                "{} was given again",
                port.number
            );
        }
    }
}
