//! The contract of both disks.

use std::io::ErrorKind;
use std::path::Path;

use steadfast_sys::disk::{Disk, RealDisk};

use crate::disk::SimDisk;

#[test]
fn real_disk_meets_the_contract() {
    let directory = tempfile::tempdir().unwrap();
    assert_disk_contract(&RealDisk, directory.path());
}

#[test]
fn simulated_disk_meets_the_contract() {
    let disk = SimDisk::new(1);
    disk.create_dir_all(Path::new("/data")).unwrap();
    assert_disk_contract(&disk, Path::new("/data"));
}

fn assert_disk_contract(disk: &dyn Disk, root: &Path) {
    check_write_and_read_back(disk, root);
    check_list_rename_remove(disk, root);
    check_nested_directories(disk, root);
    check_locks_are_exclusive(disk, root);
    check_space_and_sector_size(disk, root);
}

#[track_caller]
fn assert_io_error<T>(result: std::io::Result<T>, kind: ErrorKind) {
    assert_eq!(result.err().expect("a failure").kind(), kind);
}

fn check_write_and_read_back(disk: &dyn Disk, root: &Path) {
    let path = root.join("file");
    assert_io_error(disk.open(&path), ErrorKind::NotFound);
    let file = disk.create(&path).unwrap();
    assert_io_error(disk.create(&path), ErrorKind::AlreadyExists);
    assert_eq!(file.len_bytes().unwrap(), 0);
    assert_eq!(file.read_at(&mut [0; 8], 0).unwrap(), 0);

    file.write_at(b"head", 0).unwrap();
    file.write_at(&[7; 1000], 700).unwrap();
    file.write_at(b"over", 2).unwrap();
    file.write_at(b"", 5000).unwrap();
    file.sync_data().unwrap();
    file.sync_all().unwrap();

    let mut expected = vec![0; 1700];
    expected[..6].copy_from_slice(b"heover");
    expected[700..].fill(7);
    for file in [file, disk.open(&path).unwrap()] {
        assert_eq!(file.len_bytes().unwrap(), 1700);
        let mut buffer = vec![9; 2000];
        assert_eq!(file.read_at(&mut buffer, 0).unwrap(), 1700);
        assert_eq!(buffer[..1700], expected);
        assert_eq!(file.read_at(&mut buffer[..10], 699).unwrap(), 10);
        assert_eq!(buffer[..10], expected[699..709]);
        assert_eq!(file.read_at(&mut buffer, 1690).unwrap(), 10);
        assert_eq!(file.read_at(&mut buffer, 9999).unwrap(), 0);
    }
    disk.remove_file(&path).unwrap();
}

fn check_list_rename_remove(disk: &dyn Disk, root: &Path) {
    let [a, b, c] = ["a", "b", "c"].map(|name| root.join(name));
    disk.create(&b).unwrap().write_at(b"b", 0).unwrap();
    disk.create(&a).unwrap();
    assert_eq!(disk.list(root).unwrap(), [a.clone(), b.clone()]);

    disk.rename(&b, &c).unwrap();
    assert_io_error(disk.rename(&b, &c), ErrorKind::NotFound);
    disk.rename(&c, &a).unwrap();
    disk.sync_dir(root).unwrap();
    assert_eq!(disk.list(root).unwrap(), std::slice::from_ref(&a));
    assert_eq!(disk.open(&a).unwrap().len_bytes().unwrap(), 1);

    disk.remove_file(&a).unwrap();
    assert_io_error(disk.remove_file(&a), ErrorKind::NotFound);
    assert!(disk.list(root).unwrap().is_empty());
    assert_io_error(disk.list(&a), ErrorKind::NotFound);
}

fn check_nested_directories(disk: &dyn Disk, root: &Path) {
    let top = root.join("top");
    let deep = top.join("deep");
    assert_io_error(disk.create(&deep.join("file")), ErrorKind::NotFound);
    assert_io_error(disk.sync_dir(&deep), ErrorKind::NotFound);
    disk.create_dir_all(&deep).unwrap();
    disk.create_dir_all(&deep).unwrap();
    disk.create(&deep.join("file")).unwrap();
    assert_io_error(disk.create_dir_all(&deep.join("file/below")), ErrorKind::NotADirectory);
    assert_io_error(disk.list(&deep.join("file")), ErrorKind::NotADirectory);
    assert_io_error(disk.open(&deep), ErrorKind::IsADirectory);

    let moved = root.join("moved");
    disk.rename(&top, &moved).unwrap();
    assert_eq!(disk.list(&moved.join("deep")).unwrap(), [moved.join("deep/file")]);
    disk.remove_dir_all(&moved).unwrap();
    assert_io_error(disk.remove_dir_all(&moved), ErrorKind::NotFound);
    assert!(disk.list(root).unwrap().is_empty());
}

fn check_locks_are_exclusive(disk: &dyn Disk, root: &Path) {
    let path = root.join("lock");
    let first = disk.lock(&path).unwrap();
    first.write_at(b"held", 0).unwrap();
    assert_io_error(disk.lock(&path), ErrorKind::WouldBlock);
    drop(first);
    let second = disk.lock(&path).unwrap();
    assert_eq!(second.len_bytes().unwrap(), 4, "locking does not truncate");
    drop(second);
    disk.remove_file(&path).unwrap();
}

fn check_space_and_sector_size(disk: &dyn Disk, root: &Path) {
    let space = disk.disk_space(root).unwrap();
    assert!(0 < space.free_bytes && space.free_bytes <= space.total_bytes, "{space:?}");
    let bytes = disk.sector_bytes(root).unwrap();
    assert!(bytes.is_power_of_two() && 512 <= bytes, "{bytes}");
}
