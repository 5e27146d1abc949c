//! Runs the commands of the procedure in docs/MIGRATING.md.

use std::path::Path;
use std::process::{Command, Stdio};

use super::operator::{drave, finish, wait_for_metadata};
use super::{assert_same, exists, start, write};
use crate::cluster;
use crate::cluster::groups::{commit, committed};

#[test]
fn the_procedure_in_the_manual_migrates_topics_and_groups() {
    let page =
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/MIGRATING.md"))
            .unwrap();
    let (_, procedure) = page.split_once("\n## Procedure\n").unwrap();
    let procedure = procedure.split("\n#").next().unwrap().replace("\\\n", "");

    let ((source, theirs), (destination, ours)) = (start(1), start(1));
    let topics = ["orders", "orders-eu"];
    theirs.create("other", 1, &[]);
    for topic in topics {
        theirs.create(topic, 1, &[]);
    }
    std::fs::write(
        destination.dir().join("client.properties"),
        "security.protocol=PLAINTEXT\n",
    )
    .unwrap();
    wait_for_metadata(&destination);
    let mut verbs = Vec::new();
    for arguments in procedure
        .lines()
        .filter_map(|it| it.trim().strip_prefix("drave mirror "))
    {
        // The clients keep producing and committing in the source until the promotion.
        if !verbs.contains(&"promote") {
            for topic in topics {
                commit(&theirs, topic, "billing", write(&theirs, topic, 10), "");
            }
        }
        verbs.extend(arguments.split(' ').next());
        let arguments = arguments.replace("kafka-1:9092", &source.bootstrap());
        let arguments = arguments.replace("promote", "promote --quiet-period 1");
        let command = Command::new("sh")
            .args(["-c", &format!("exec \"$0\" mirror {arguments}")])
            .arg(cluster::drave())
            .env("DRAVE_BOOTSTRAP", destination.bootstrap())
            .current_dir(destination.dir())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        finish(command.unwrap(), true);
    }
    assert_eq!(verbs, ["create", "describe", "verify", "promote", "delete"]);
    for topic in topics {
        assert_same(&theirs, &ours, topic, 0);
        assert_eq!(committed(&ours, topic, "billing").0, 30);
        assert_eq!(write(&ours, topic, 1), 40);
    }
    assert!(!exists(&ours, "other"));
    assert!(!drave(&destination, "mirror list").contains(&source.bootstrap()));
}
