//! Golden scenario tests. Each file in `scripts/` describes one scenario, is named after it, and
//! contains the expected output. `UPDATE_SCRIPTS=1` regenerates the output. Review the diff
//! afterward, and keep a change only if you can explain it.

use crate::harness::schedules::SCHEDULES;
use crate::harness::script::{parse, play, write};

#[test]
fn every_schedule_has_a_script() {
    for (schedule, name, _) in SCHEDULES {
        let path = format!("{}/tests/scripts/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(&path);
        let text = text.unwrap_or_else(|error| panic!("schedule {schedule}: {path}: {error}"));
        assert!(
            text.contains("\n---\n"),
            "schedule {schedule}: the script {name} has no recorded output"
        );
    }
}

#[test]
fn every_script_produces_its_recorded_output() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts");
    let mut paths: Vec<_> = std::fs::read_dir(directory)
        .expect("read the scripts directory")
        .map(|entry| entry.expect("read a directory entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    paths.sort();
    assert!(paths.len() >= 100, "only {} scripts were found", paths.len());
    let update = std::env::var_os("UPDATE_SCRIPTS").is_some();
    let mut changed = Vec::new();
    for path in &paths {
        let name = path.file_stem().expect("a file name").to_string_lossy().into_owned();
        let recorded = std::fs::read_to_string(path).expect("read the script");
        let (played, violation) = play(&parse(&recorded), None);
        let text = write(&played);
        if update {
            std::fs::write(path, &text).expect("write the script");
        } else if text != recorded {
            changed.push(format!("{name}:\n{}", first_difference(&recorded, &text)));
        }
        changed.extend(violation.map(|violation| format!("{name}: VIOLATION: {violation}")));
    }
    assert!(
        changed.is_empty(),
        "the output of these scripts has changed (to record it: UPDATE_SCRIPTS=1 cargo test -p paxos --test simulator scripts):\n{}",
        changed.join("\n")
    );
}

fn first_difference(recorded: &str, played: &str) -> String {
    let recorded = recorded.lines().chain(std::iter::repeat("(end of file)"));
    let mut lines = recorded.zip(played.lines().chain(["(end of file)"])).enumerate();
    let difference = lines.find(|(_, (recorded, played))| recorded != played);
    difference.map_or(String::new(), |(number, (recorded, played))| {
        format!("  line {}\n  recorded: {recorded}\n  now:      {played}", number + 1)
    })
}
