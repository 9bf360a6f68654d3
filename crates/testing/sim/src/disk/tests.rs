use super::*;

fn read(disk: &Disk, path: &str) -> Option<Vec<u8>> {
    let id = disk.find(path)?;
    let mut bytes = vec![0; usize::try_from(disk.len(id).unwrap()).unwrap()];
    assert_eq!(disk.read(id, 0, &mut bytes).unwrap(), bytes.len());
    Some(bytes)
}

/// Everything that a file may hold after a power failure.
fn left(disk: &Disk, path: &str) -> Vec<Option<Vec<u8>>> {
    let mut rng = Rng::with_seed(1);
    let mut found: Vec<_> =
        (0..300).map(|_| read(&disk.after_power_failure(&mut rng), path)).collect();
    found.sort();
    found.dedup();
    found
}

fn with_synced_file(content: &[u8]) -> (Disk, FileId) {
    let mut disk = Disk::default();
    let file = disk.create("file").unwrap();
    disk.write(file, 0, content).unwrap();
    disk.sync(file);
    (disk, file)
}

#[test]
fn what_was_synced_stays_and_the_rest_may_go() {
    let (mut disk, file) = with_synced_file(b"old");
    assert_eq!(left(&disk, "file"), [Some(b"old".to_vec())]);
    disk.write(file, 0, b"new!").unwrap();
    let all = left(&disk, "file");
    for expected in [&b"old"[..], b"new", b"old\0", b"new!"] {
        assert!(all.contains(&Some(expected.to_vec())), "{expected:?}");
    }
    assert_eq!(all.len(), 4);
    disk.sync(file);
    assert_eq!(left(&disk, "file"), [Some(b"new!".to_vec())]);
}

#[test]
fn sectors_are_torn_apart() {
    let (mut disk, file) = with_synced_file(&[1; 1024]);
    disk.write(file, 0, &[2; 1024]).unwrap();
    let torn = [[2; 512], [1; 512]].concat();
    let reordered = [[1; 512], [2; 512]].concat();
    let all = left(&disk, "file");
    assert!(all.contains(&Some(torn)) && all.contains(&Some(reordered)));
    assert_eq!(all.len(), 4);
}

#[test]
fn a_page_whose_sync_failed_is_in_doubt_until_it_is_written_again() {
    let (mut disk, file) = with_synced_file(b"old");
    disk.write(file, 0, b"new").unwrap();
    disk.fail_sync(file);
    disk.sync(file);
    assert_eq!(left(&disk, "file").len(), 2);
    assert_eq!(read(&disk, "file"), Some(b"new".to_vec()));
    disk.write(file, 0, b"new").unwrap();
    disk.sync(file);
    assert_eq!(left(&disk, "file"), [Some(b"new".to_vec())]);
}

#[test]
fn a_truncation_may_be_lost_as_a_whole() {
    let (mut disk, file) = with_synced_file(b"old");
    disk.set_len(file, 0).unwrap();
    disk.write(file, 0, b"n").unwrap();
    let all = left(&disk, "file");
    assert_eq!(all, [b"".to_vec(), b"\0".to_vec(), b"n".to_vec(), b"old".to_vec()].map(Some));
    disk.sync(file);
    disk.set_len(file, 3).unwrap();
    disk.sync(file);
    assert_eq!(left(&disk, "file"), [Some(b"n\0\0".to_vec())], "old content does not come back");
}

#[test]
fn a_name_is_durable_after_a_sync_of_the_file_except_by_posix() {
    for (mut disk, states) in [(Disk::default(), 1), (Disk::posix(), 2)] {
        let file = disk.create("new").unwrap();
        assert_eq!(left(&disk, "new").len(), 2);
        disk.sync(file);
        assert_eq!(left(&disk, "new").len(), states);
        disk.sync(ROOT);
        assert_eq!(left(&disk, "new").len(), 1);
    }
}

#[test]
fn a_renamed_file_has_one_of_its_names() {
    let (mut disk, _) = with_synced_file(b"old");
    let new = disk.create("draft").unwrap();
    disk.write(new, 0, b"new").unwrap();
    disk.sync(new);
    disk.sync(ROOT);
    disk.rename("draft", "file").unwrap();
    let mut rng = Rng::with_seed(1);
    for _ in 0..100 {
        let left = disk.after_power_failure(&mut rng);
        match read(&left, "draft") {
            Some(_) => assert_eq!(read(&left, "file"), Some(b"old".to_vec())),
            None => assert_eq!(read(&left, "file"), Some(b"new".to_vec())),
        }
    }
}

#[test]
fn a_folder_loses_its_last_changes_first() {
    let mut disk = Disk::default();
    disk.create_folder("folder").unwrap();
    for name in ["folder/1", "folder/2", "folder/3"] {
        disk.create(name).unwrap();
    }
    disk.sync(disk.find("folder").unwrap());
    disk.remove("folder/1").unwrap();
    disk.remove("folder/2").unwrap();
    let mut rng = Rng::with_seed(1);
    let counts = (0..100).map(|_| {
        let left = disk.after_power_failure(&mut rng);
        assert!(left.find("folder/1").is_none() || left.find("folder/2").is_some());
        left.names("folder").unwrap().len()
    });
    assert_eq!(counts.collect::<std::collections::BTreeSet<_>>().len(), 3);
}

#[test]
fn the_real_file_system_gets_the_same_files() {
    let (mut disk, file) = with_synced_file(b"begin");
    disk.write(file, 10_000, b"end").unwrap();
    disk.create_folder("folder").unwrap();
    disk.create("folder/empty").unwrap();
    let target = std::env::temp_dir().join(format!("aft-disk-{}", std::process::id()));
    std::fs::create_dir(&target).unwrap();
    disk.export(&target).unwrap();
    assert_eq!(Some(std::fs::read(target.join("file")).unwrap()), read(&disk, "file"));
    assert!(std::fs::read(target.join("folder/empty")).unwrap().is_empty());
    std::fs::remove_dir_all(target).unwrap();
}
