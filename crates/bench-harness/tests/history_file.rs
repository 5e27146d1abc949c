//! A saved history reads back unchanged and gets the same verdict.

mod histories;

use drave_bench::checker::check_history;
use drave_bench::history_file::{FORMAT_VERSION, Saved};
use histories::defects::Defect;
use histories::{Fate, Planned, Settled, clean};

#[test]
fn a_saved_history_round_trips_and_gets_the_same_verdict() {
    let fates = [
        Fate::Acknowledged,
        Fate::GivenUpAndWritten,
        Fate::Acknowledged,
        Fate::GivenUp,
        Fate::AcknowledgedSomewhere,
    ];
    let planned: Vec<_> = (0..120)
        .map(|number| Planned {
            producer: number % 2,
            partition: number / 2 % 2,
            fate: fates[number as usize % 5],
            hole: 0,
        })
        .collect();
    let clean = clean(2, &[], &planned, 2, &[(0, 100)], &Settled::ALL);
    for defect in Defect::ALL {
        let mut history = clean.clone();
        defect.plant(&mut history, 5);
        let saved = Saved {
            version: FORMAT_VERSION,
            target: "drave".to_owned(),
            scenario: "kill-leader".to_owned(),
            history,
        };
        let mut file = Vec::new();
        saved.to_writer(&mut file).unwrap();
        let read = Saved::from_reader(&mut file.as_slice()).unwrap();
        assert_eq!(read, saved);
        let verdict = check_history(&read.history);
        assert_eq!(verdict, check_history(&saved.history));
        let found: Vec<_> = verdict.violations.iter().map(|it| it.kind).collect();
        assert_eq!(found, defect.kinds(), "{defect:?}");
        for cut in [0, 1, file.len() / 2] {
            assert!(
                Saved::from_reader(&mut &file[..cut]).is_err(),
                "{cut} bytes"
            );
        }
    }
}
