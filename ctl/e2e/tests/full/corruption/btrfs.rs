//! A btrfs file system on a loop device. Flipping a bit in the image file makes reads of that block
//! fail with `EIO`, like a bad sector.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{Advice, fadvise, syncfs};
use rustix::io::{Errno, pread};
use tempfile::TempDir;

use super::data_dir::flip_bit;

const BLOCK_BYTES: usize = 4096;
const IMAGE_BYTES: u64 = 256 << 20;

/// The file system is unmounted and removed when this value is dropped.
pub(super) struct Btrfs {
    dir: TempDir,
}

impl Btrfs {
    /// Creates and mounts the file system. On failure, returns the reason for skipping the test.
    /// `.ci/run` matches on the wording of that reason.
    pub(super) fn mount() -> Result<Btrfs, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("a btrfs in a loop file needs root".to_owned());
        }
        let disk = Btrfs { dir: TempDir::with_prefix("paxos-btrfs-").unwrap() };
        File::create(disk.image()).unwrap().set_len(IMAGE_BYTES).unwrap();
        fs::create_dir(disk.root()).unwrap();
        run("mkfs.btrfs --data single --metadata single", &[&disk.image()])?;
        // Without `max_inline=0`, btrfs stores small files inside its metadata.
        run("mount -t btrfs -o loop,max_inline=0", &[&disk.image(), &disk.root()])
            .map_err(|error| format!("cannot mount a btrfs: {error}"))?;
        Ok(disk)
    }

    pub(super) fn root(&self) -> PathBuf {
        self.dir.path().join("root")
    }

    fn image(&self) -> PathBuf {
        self.dir.path().join("image")
    }

    /// Makes the block that contains byte `offset` of the file unreadable. No process may write to
    /// the file during the call.
    pub(super) fn make_unreadable(&self, path: &Path, offset: usize) {
        self.flip_bit_in_image(path, offset);
        let file = File::open(path).unwrap();
        test_support::wait::blocking::until("a read that fails with EIO", || {
            fadvise(&file, 0, None, Advice::DontNeed).unwrap();
            pread(&file, &mut [0], offset as u64) == Err(Errno::IO)
        });
    }

    /// Flips a bit in byte `offset` of the file by editing the disk image directly, bypassing the
    /// file system. Reads still succeed as long as the block is in the page cache.
    pub(super) fn flip_bit_in_image(&self, path: &Path, offset: usize) {
        let file = File::options().read(true).write(true).open(path).unwrap();
        // Rewrite the byte with its current value, because btrfs has no checksum for a block that
        // was allocated but never written.
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset as u64).unwrap();
        file.write_all_at(&byte, offset as u64).unwrap();
        syncfs(&file).unwrap();

        let block = offset / BLOCK_BYTES;
        flip_bit(&self.image(), self.offset_in_image(path, block) + offset % BLOCK_BYTES);
    }

    fn offset_in_image(&self, path: &Path, block: usize) -> usize {
        let map = format!("btrfs-map-logical -b {BLOCK_BYTES} -l {}", address_of(path, block));
        // The output looks like `mirror 1 logical 13631488 physical 13631488 device image`.
        let output = run(&map, &[&self.image()]).unwrap();
        let mut words = output.split_whitespace().skip_while(|word| *word != "physical");
        words.nth(1).expect(&output).parse().unwrap()
    }
}

impl Drop for Btrfs {
    fn drop(&mut self) {
        let _ = run("umount --lazy", &[&self.root()]);
    }
}

/// Returns the btrfs logical address of block number `block` of the file.
fn address_of(path: &Path, block: usize) -> usize {
    let extents = run(&format!("filefrag -v -b{BLOCK_BYTES}"), &[path]).unwrap();
    // An extent line looks like `0:  0..  15:  3328..  3343:  16:`.
    for line in extents.lines() {
        let words = line.split([' ', '.', ':']).filter(|word| !word.is_empty());
        let numbers: Vec<usize> = words.map_while(|word| word.parse().ok()).collect();
        if let [_, first, last, address, ..] = numbers[..]
            && (first..=last).contains(&block)
        {
            return (address + block - first) * BLOCK_BYTES;
        }
    }
    panic!("no extent has block {block}: {extents}");
}

/// Runs a command with `paths` as its last arguments. Returns its output or its error message.
fn run(command: &str, paths: &[&Path]) -> Result<String, String> {
    let (program, options) = command.split_once(' ').unwrap();
    let output = Command::new(program).args(options.split(' ')).args(paths).output();
    let output = output.map_err(|error| format!("cannot run {program}: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
