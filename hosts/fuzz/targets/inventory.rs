#![no_main]

#[path = "../../tests/fuzz_input/door.rs"]
mod door;
#[path = "../../../node/tests/fuzz_input/memory.rs"]
mod memory;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    match door::read(&String::from_utf8_lossy(bytes)) {
        Ok(inventory) => assert!(inventory.voters().count() >= 1),
        Err(problems) => assert!(problems.has_errors() && !problems.to_string().is_empty()),
    }
});
