//! `drave bench durability` on a deployed cluster: its plan, its safeguards and its verdicts.

use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::cluster::driven::{self, Call, Driven};
use crate::cluster::kafka::eventually;
use crate::cluster::small_disk::{FileSystem, MIB, SmallDisk};
use crate::cluster::{Cluster, signal};
use crate::security::succeeds;

const DRIVER: &str = "--driver=./driver";
const ON_FAULT: &str = "--on-fault=./driver $DRAVE_FAULT $DRAVE_ROUND";
const LIGHT: [&str; 3] = ["--rate=200", "--share-consumers=0", "--transformers=0"];

fn wait_healthy(cluster: &Cluster) {
    eventually("a healthy cluster", || {
        cluster
            .cli(1, "cluster health")
            .status
            .success()
            .then_some(())
    });
}

fn run(cluster: &mut Cluster, flags: &[&str], answer: impl FnMut(Call) -> u8) -> Driven {
    wait_healthy(cluster);
    driven::run(cluster, &[flags, &LIGHT].concat(), answer)
}

fn obey(mut call: Call) -> u8 {
    call.obey()
}

fn assert_clean(cluster: &Cluster) {
    wait_healthy(cluster);
    for command in ["topic list", "group list"] {
        let listed = succeeds(&cluster.cli(1, command));
        assert!(!listed.contains("drave-durability-"), "{listed}");
    }
}

#[test]
fn nothing_happens_without_a_plan_a_confirmation_and_a_healthy_cluster() {
    let mut cluster = Cluster::start();
    for topic in [
        "safe -r 3",
        "pair -r 2",
        "strict -r 3 -c min.insync.replicas=3",
    ] {
        succeeds(&cluster.cli(1, &format!("topic create {topic}")));
    }
    let names = ["--driver-name=unit-{id}", "--driver-host=2=me@{host}"];
    let plan = run(
        &mut cluster,
        &[DRIVER, "--dry-run", names[0], names[1]],
        obey,
    );
    assert_eq!((plan.status, plan.calls.len()), (Some(0), 0));
    let [.., skipped, untested] = Vec::from_iter(plan.errors.lines())[..] else {
        panic!("{}", plan.errors);
    };
    assert!(untested.starts_with("not tested: a crash of all brokers, an isolated broker"));
    assert!(skipped.starts_with("skipped: ") && plan.errors.matches("skipped").count() == 1);
    for line in [
        "one missing broker stops these topics: pair, strict\n",
        "is unit-2 on me@127.0.0.1\n",
        "is unit-3 on 127.0.0.1\n",
        "the driver cannot isolate broker 1: no network",
        "kill-all: it stops a majority",
        "power-cut: it resets a machine",
    ] {
        assert!(plan.errors.contains(line), "{line}");
    }
    let assert_refused = |run: Driven, reason: &str| {
        assert_eq!((run.status, run.calls.len()), (Some(3), 0), "{reason}");
        assert!(run.errors.contains(reason), "{reason}");
    };
    for (flags, reason) in [
        (&[DRIVER][..], "pass --yes"),
        (
            &[
                DRIVER,
                "--yes",
                "--scenario=kill-leader",
                "--scenario=wiped-disk",
            ],
            "would wipe",
        ),
        (&[DRIVER, "--driver-name=7=x"], "no broker 7"),
        (&["--driver=/bin/false"], "no access to broker"),
        (
            &["--driver=/bin/true", "--dry-run"],
            "no scenario with a fault",
        ),
        (&["--driver=shh"], "unknown driver"),
        (&["--driver=up"], "no cluster of `drave up`"),
        (&["--duration=1h"], "it needs --driver"),
        (
            &[DRIVER, "--duration=1h", "--scenario=move"],
            "cannot repeat `move`",
        ),
    ] {
        assert_refused(run(&mut cluster, flags, obey), reason);
    }
    assert_clean(&cluster);
    succeeds(&cluster.cli(1, "topic create drave-durability-0123456789abcdef-1"));
    assert_refused(run(&mut cluster, &[DRIVER, "--yes"], obey), "another run");
    cluster.node_mut(3).kill();
    assert_refused(
        driven::run(&mut cluster, &[ON_FAULT, "--timeout=3"], obey),
        "not healthy",
    );
}

#[test]
fn two_brokers_get_a_fault_only_if_it_is_named() {
    let mut cluster = Cluster::start_with(2, &[]);
    let unnamed = driven::run(&mut cluster, &[DRIVER, "--dry-run"], obey);
    assert!(unnamed.status == Some(3) && unnamed.errors.contains("plan: run calm on"));
    let named = driven::run(
        &mut cluster,
        &[DRIVER, "--dry-run", "--scenario=kill-leader"],
        obey,
    );
    assert!(named.status == Some(0) && named.errors.contains("kill-leader stops a majority"));
}

#[test]
fn a_name_stays_text_in_the_driver_and_in_the_printed_repair() {
    let mut cluster = Cluster::start();
    let (driver, log) = (
        cluster.dir().join("my driver"),
        cluster.dir().join("my driver.log"),
    );
    let script = "#!/bin/sh\n[ $1 != check ] || exec echo kill\n\
                  printf '%s\\n' \"$1 $3 $DRIVER_NAME\" >>\"$0.log\"; exit 1\n";
    std::fs::write(&driver, script).unwrap();
    std::fs::set_permissions(&driver, std::fs::Permissions::from_mode(0o755)).unwrap();
    let name = "a'  $(exit) `b`;*";
    let flags = [
        "--driver",
        driver.to_str().unwrap(),
        "--driver-host",
        name,
        "--driver-name",
        name,
        "--scenario=kill-leader",
    ];
    let run = run(&mut cluster, &flags, obey);
    assert_eq!(run.status, Some(3));
    let repair = run
        .errors
        .lines()
        .find_map(|it| it.split_once("repair it with: "));
    std::process::Command::new("sh")
        .args(["-c", repair.unwrap().1])
        .status()
        .unwrap();
    let expected = format!("kill {name} {name}\n") + &format!("start {name} {name}\n").repeat(4);
    assert_eq!(std::fs::read_to_string(log).unwrap(), expected);
}

#[test]
fn a_signal_during_a_fault_is_followed_by_the_repair_the_cleanup_and_the_report() {
    let mut cluster = Cluster::start();
    let flags = [DRIVER, "--scenario=kill-rolling", "--scenario=pause-leader"];
    let run = run(&mut cluster, &flags, |mut call| {
        if call.verb == "kill" {
            signal("HUP", call.benchmark_pid);
            signal("INT", call.benchmark_pid);
            signal("TSTP", call.benchmark_pid);
            signal("QUIT", call.benchmark_pid);
            std::thread::sleep(Duration::from_secs(1));
        }
        call.obey()
    });
    assert_eq!((run.status, run.verbs()), (Some(3), vec!["kill", "start"]));
    assert_eq!(run.report["result"], "inconclusive");
    assert_eq!(run.scenario(0)["broken_off"], "interrupted");
    assert_eq!(run.scenario(1)["skipped"], "the run ended early");
    assert_clean(&cluster);
}

mod faults {
    use super::*;

    #[test]
    fn a_driver_runs_scenarios_and_only_the_benchmarks_topics_are_deleted() {
        let flags = ["--log-retention-check-interval-ms=500", "--rack=one"];
        let mut cluster = Cluster::start_with(3, &flags);
        // This default would delete the benchmark's records.
        succeeds(&cluster.cli(1, "cluster config -c log.retention.ms=1000"));
        succeeds(&cluster.cli(1, "topic create drave-durability-1"));
        wait_healthy(&cluster);
        let flags = [
            DRIVER,
            "--yes",
            "--rate=200",
            "--scenario=kill-leader",
            "--scenario=pause-leader",
        ];
        let run = driven::run(&mut cluster, &flags, obey);
        assert_eq!(
            (run.status, run.verbs()),
            (Some(0), vec!["kill", "start", "pause", "resume"])
        );
        for number in 0..2 {
            let scenario = run.scenario(number);
            assert_eq!(
                scenario["faults"][0]["victims"],
                json!([run.calls[2 * number].1])
            );
            assert_eq!(scenario["unread_replicas"], json!([]));
        }
        let first = run.report["circumstances"][1].to_string();
        assert!(!first.contains("to broker 1"), "{first}");
        let facts = run.report["circumstances"].to_string();
        for fact in [
            "rack one",
            "drave 0.",
            "Mean sync time under load",
            "Topic on drave at 127.0.0.1:",
            "min.insync.replicas=",
            "unclean.leader.election.enable=false",
            "crashes and pauses its own",
            "ms to broker 3",
            "Not tested",
        ] {
            assert!(facts.contains(fact) && !facts.contains("Kernel"), "{facts}");
        }
        succeeds(&cluster.cli(1, "topic delete drave-durability-1"));
        assert_clean(&cluster);
    }

    #[test]
    fn a_fault_that_hits_another_broker_ends_the_run() {
        let mut cluster = Cluster::start();
        let run = run(
            &mut cluster,
            &[DRIVER, "--scenario=kill-rolling"],
            |mut call| {
                call.id = call.id % 3 + 1;
                call.obey()
            },
        );
        assert_eq!((run.status, run.verbs()), (Some(3), vec!["kill", "start"]));
        assert!(run.errors.contains("`kill` had no observed effect"));
    }

    #[test]
    fn the_crash_of_a_second_broker_ends_the_run() {
        let mut cluster = Cluster::start();
        let run = run(
            &mut cluster,
            &[DRIVER, "--scenario=kill-rolling"],
            |mut call| {
                call.obey();
                call.id = call.id % 3 + 1;
                call.obey()
            },
        );
        assert_eq!((run.status, run.verbs()), (Some(3), vec!["kill", "start"]));
        assert!(run.errors.contains("without a fault of its own"));
    }

    #[test]
    fn brokers_that_return_as_a_new_cluster_have_lost_all_records() {
        let mut cluster = Cluster::start();
        let run = run(
            &mut cluster,
            &[DRIVER, "--scenario=kill-all"],
            |mut call| {
                call.obey();
                if call.verb == "kill" {
                    std::fs::remove_dir_all(call.cluster.node(call.id).data()).unwrap();
                }
                0
            },
        );
        assert!(run.status == Some(1) && run.errors.contains("belong to a new cluster"));
        assert_eq!(
            run.scenario(0)["verdict"]["violations"][0]["kind"],
            "acknowledged-and-lost"
        );
        let events = run.scenario(0)["verdict"]["proofs"][0]["events"].as_array();
        let event = |words: &str| {
            let mut events = events.unwrap().iter();
            events.find(|it| it["text"].as_str().unwrap().contains(words))
        };
        assert!(event("is acknowledged").unwrap()["broker"].is_u64());
        assert!(event("fault 1 begins: kill -9").is_some() && event("is missing").is_some());
    }

    #[test]
    fn resets_of_one_machine_at_a_time_are_no_power_cut_of_all() {
        let mut cluster = Cluster::start();
        let flags = [DRIVER, "--scenario=power-cut-all"];
        let run = run(&mut cluster, &flags, |mut call| {
            call.obey();
            if call.verb == "reset" {
                // The benchmark polls each broker every 250 ms, and does not report its polls.
                std::thread::sleep(Duration::from_secs(1));
                call.cluster.node_mut(call.id).start();
                wait_healthy(call.cluster);
            }
            0
        });
        assert_eq!(run.status, Some(3), "{}", run.errors);
        assert!(run.errors.contains("did not stop all its brokers at once"));
    }

    #[test]
    fn a_machine_that_boots_slowly_passes_or_is_inconclusive() {
        let mut cluster = Cluster::start();
        let mut unreachable_for = 2;
        let booted = run(
            &mut cluster,
            &[DRIVER, "--scenario=power-cut"],
            |mut call| {
                if call.verb == "start" && unreachable_for > 0 {
                    unreachable_for -= 1;
                    return 255;
                }
                call.obey()
            },
        );
        assert_eq!(booted.status, Some(0), "{}", booted.errors);
        assert_eq!(booted.verbs(), ["reset", "start", "start", "start"]);

        // The power is on, but the broker stays away.
        let flags = [DRIVER, "--scenario=power-cut", "--recovery-timeout=25"];
        let absent = run(&mut cluster, &flags, |mut call| match call.verb {
            "start" => 0,
            _ => call.obey(),
        });
        assert_eq!(absent.status, Some(3), "{}", absent.errors);
        for message in [
            "  waiting for ",
            "has not recovered after 25 s",
            "check again: drave bench check ./histories/given-power-cut.json.zst\n",
        ] {
            assert!(absent.errors.contains(message), "{}", absent.errors);
        }
    }

    #[test]
    fn overlapping_faults_hit_one_broker_at_a_time_for_the_duration() {
        let mut cluster = Cluster::start();
        let began = Instant::now();
        let mut victim = None;
        let flags = [DRIVER, "--duration=20", "--seed=1"];
        let run = run(&mut cluster, &flags, |mut call| {
            match call.verb {
                "start" | "resume" => assert_eq!(victim.take(), Some(call.id)),
                _ => assert_eq!(victim.replace(call.id), None),
            }
            call.obey()
        });
        assert_eq!(run.status, Some(0), "{}", run.errors);
        assert!(began.elapsed() > Duration::from_secs(20) && run.calls.len() >= 2);
        assert_eq!(run.scenario(0)["name"], "overlap-1");
        assert_clean(&cluster);
    }

    #[test]
    fn a_stall_of_the_benchmark_is_no_outage() {
        let mut cluster = Cluster::start();
        let flags = [DRIVER, "--scenario=kill-leader", "--max-outage=4"];
        let run = run(&mut cluster, &flags, |mut call| {
            if call.verb == "kill" {
                signal("STOP", call.benchmark_pid);
                std::thread::sleep(Duration::from_secs(5));
                signal("CONT", call.benchmark_pid);
            }
            call.obey()
        });
        assert!(run.status == Some(3) && run.errors.contains("own process was stopped"));
    }

    #[test]
    fn a_victim_without_a_replica_does_not_count() {
        let mut cluster = Cluster::start_with(4, &[]);
        wait_healthy(&cluster);
        succeeds(&cluster.cli(1, "cluster drain 4"));
        let run = run(&mut cluster, &[ON_FAULT, "--rounds=1"], |mut call| {
            call.id = 4;
            call.obey()
        });
        assert!(run.status == Some(3) && run.errors.contains("had no observed effect"));
    }

    #[test]
    fn the_load_stops_before_it_fills_a_disk() {
        let cluster = Cluster::prepared(1, &[]);
        let Some(disk) = SmallDisk::under(cluster.node(1), FileSystem::Tmpfs(512 * MIB)) else {
            return;
        };
        let mut cluster = cluster.start_all();
        disk.leave_free(150 * MIB);
        let run = run(
            &mut cluster,
            &["--scenario=calm", "--value-bytes=100000"],
            obey,
        );
        assert!(run.status == Some(3) && run.errors.contains("a tenth of the free space"));
        assert_clean(&cluster);
    }

    #[test]
    fn a_command_passes_only_if_its_fault_is_observed() {
        let mut cluster = Cluster::start();
        let idle = run(&mut cluster, &[ON_FAULT, "--rounds=1"], |_| 0);
        assert_eq!((idle.status, idle.verbs()), (Some(3), vec!["begin", "end"]));
        assert!(idle.errors.contains("fault 1 had no observed effect"));
        let real = run(&mut cluster, &[ON_FAULT, "--rounds=1"], obey);
        assert_eq!((real.status, real.verbs()), (Some(0), vec!["begin", "end"]));
        assert_eq!(real.scenario(0)["name"], "given");
        assert_eq!(real.scenario(0)["faults"][0]["victims"], json!([1]));
        // Like an ssh whose connection breaks.
        let with_password = format!("{ON_FAULT} secret");
        let failed = run(&mut cluster, &[&with_password], |mut call| {
            call.obey() + if call.verb == "begin" { 255 } else { 0 }
        });
        assert_eq!(
            (failed.status, failed.verbs()),
            (Some(3), vec!["begin", "end"])
        );
        assert!(failed.scenario(0)["verdict"]["counts"]["read_back"].as_u64() > Some(0));
        assert!(!failed.report.to_string().contains("secret"));
        assert_clean(&cluster);
    }

    /// Repairs the call's broker, and then kills and restarts `id` once both have responded.
    fn crash_after_the_repair(mut call: Call, id: i32) -> u8 {
        call.obey();
        if matches!(call.verb, "end" | "start") {
            call.cluster.wait_ready();
            wait_healthy(call.cluster);
            // The benchmark polls each broker every 250 ms, and does not report its polls.
            std::thread::sleep(Duration::from_secs(2));
            call.cluster.node_mut(id).kill();
            call.cluster.node_mut(id).start();
        }
        0
    }

    #[test]
    fn a_command_does_not_pass_if_its_victim_or_another_broker_crashes_too() {
        let mut cluster = Cluster::start();
        for (id, failure) in [(1, "a second time"), (2, "brokers 1 and 2 stopped")] {
            let answer = |call: Call| crash_after_the_repair(call, id);
            let run = run(&mut cluster, &[ON_FAULT, "--rounds=1"], answer);
            assert_eq!(run.status, Some(3), "{}", run.errors);
            assert!(run.errors.contains(failure), "{}", run.errors);
        }
    }

    #[test]
    fn a_paused_victim_that_crashes_instead_of_resuming_ends_the_run() {
        let mut cluster = Cluster::start();
        let flags = [DRIVER, "--scenario=pause-leader"];
        let run = run(&mut cluster, &flags, |mut call| {
            if call.verb != "resume" {
                return call.obey();
            }
            call.cluster.node_mut(call.id).kill();
            call.cluster.node_mut(call.id).start();
            0
        });
        assert_eq!(run.status, Some(3), "{}", run.errors);
        assert!(
            run.errors.contains("has probably crashed"),
            "{}",
            run.errors
        );
    }

    #[test]
    fn a_second_crash_of_a_drivers_victim_ends_the_run() {
        let mut cluster = Cluster::start();
        let run = run(&mut cluster, &[DRIVER, "--scenario=kill-leader"], |call| {
            let id = call.id;
            crash_after_the_repair(call, id)
        });
        assert_eq!(run.status, Some(3), "{}", run.errors);
        assert!(run.errors.contains("a second time"), "{}", run.errors);
    }

    #[test]
    fn no_fault_is_injected_while_any_broker_is_missing() {
        let mut cluster = Cluster::start_with(4, &[]);
        let absence = Duration::from_secs(15);
        let mut paused = None;
        let run = run(
            &mut cluster,
            &[ON_FAULT, "--rounds=2", "--partitions=1"],
            |call| {
                match (call.verb, call.id) {
                    ("end", 1) => {
                        let pid = call.cluster.node(4).pid();
                        signal("STOP", pid);
                        paused = Some(Instant::now());
                        std::thread::spawn(move || {
                            std::thread::sleep(absence);
                            signal("CONT", pid);
                        });
                    }
                    ("begin", 2) => assert!(paused.unwrap().elapsed() > absence),
                    _ => {}
                }
                0
            },
        );
        assert_eq!(run.verbs(), ["begin", "end", "begin", "end"]);
    }

    #[test]
    fn a_fault_by_hand_passes_and_its_absence_is_inconclusive() {
        let mut cluster = Cluster::start();
        let calm = run(&mut cluster, &["--rounds=1"], obey);
        assert!(calm.status == Some(3) && calm.errors.contains("no fault was observed"));
        let (pid, address) = (cluster.node(2).pid(), cluster.address(1));
        let hand = std::thread::spawn(move || {
            eventually("the load", || {
                let groups = succeeds(&crate::cli::run_at(&address, &["group", "list"]));
                groups.contains("drave-durability-").then_some(())
            });
            std::thread::sleep(Duration::from_secs(2));
            signal("STOP", pid);
            std::thread::sleep(Duration::from_secs(8));
            signal("CONT", pid);
        });
        let hit = run(&mut cluster, &["--rounds=2"], obey);
        hand.join().unwrap();
        assert_eq!(hit.status, Some(0));
        assert_eq!(hit.scenario(0)["faults"][0]["victims"], json!([2]));
    }

    #[test]
    fn a_long_outage_is_a_violation_and_unread_replicas_are_listed() {
        // Writes need every replica, and followers serve no consumers.
        let mut cluster = Cluster::start();
        succeeds(&cluster.cli(1, "cluster config -c min.insync.replicas=3"));
        let run = run(
            &mut cluster,
            &[DRIVER, "--scenario=pause-leader", "--max-outage=5s"],
            obey,
        );
        assert_eq!(
            (run.status, &run.report["result"]),
            (Some(1), &json!("violated"))
        );
        assert_eq!(
            run.scenario(0)["verdict"]["violations"][0]["kind"],
            "unavailable"
        );
        assert!(run.errors.contains("which refuses fetches as a follower"));
    }
}
