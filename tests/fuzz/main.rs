//! Runs each fuzz target of `tests/fuzz/` on its corpus and on `EPHPM_KV_FUZZ_RUNS` mutations of it. `make fuzz` runs
//! much longer and is coverage-guided.

mod decoders;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

fn corpus(target: &str) -> Vec<Vec<u8>> {
    let files = std::fs::read_dir(format!("{}/fuzz/corpus/{target}", env!("CARGO_MANIFEST_DIR"))).expect("a corpus");
    let mut inputs: Vec<Vec<u8>> =
        files.map(|file| std::fs::read(file.expect("a file").path()).expect("an input")).collect();
    inputs.sort();
    inputs
}

#[test]
fn no_decoder_breaks_on_what_strangers_send() {
    let runs = support::number("EPHPM_KV_FUZZ_RUNS", support::size(500, 10_000)) as u32;
    for (target, decode) in decoders::ALL {
        let inputs = corpus(target);
        inputs.iter().for_each(|input| decode(input));
        let changes = vec((any::<prop::sample::Index>(), any::<u8>()), 0..8);
        let changed =
            (prop::sample::select(inputs), changes, vec(any::<u8>(), 0..16)).prop_map(|(mut input, changes, more)| {
                input.extend(more);
                if !input.is_empty() {
                    changes.into_iter().for_each(|(at, byte)| *at.get_mut(&mut input) = byte);
                }
                input
            });
        let config = Config { cases: runs, failure_persistence: None, ..Config::default() };
        let broken = TestRunner::new(config).run(&changed, |input| {
            decode(&input);
            Ok(())
        });
        assert!(broken.is_ok(), "{target}: {broken:?}");
    }
}
