//! Generates the performance page, `docs/PERFORMANCE.md`, and two of its charts.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::Context;
use plotters::prelude::*;

use crate::curves::Curve;
use crate::machine::{self, Disk};
use crate::report::{Figures, Row};

/// All that was measured in one run.
pub(crate) struct Results {
    pub(crate) version: String,
    pub(crate) disk: Disk,
    pub(crate) rows: Vec<Row>,
    pub(crate) rising_load: Vec<Curve>,
    pub(crate) more_partitions: Vec<Curve>,
}

/// Column titles of the targets, in their order.
const TARGETS: [(&str, &str); 3] = [
    ("drave", "drave"),
    ("kafka", "Kafka"),
    ("kafka-fsync", "Kafka, fsync"),
];

/// What a row of the table tells of a load.
struct Line {
    load: &'static str,
    title: &'static str,
    shown: fn(&Figures) -> String,
    /// Whose ratio is shown, and whether more is better.
    compared: fn(&Figures) -> f64,
    more_is_better: bool,
}

const LINES: [Line; 12] = [
    Line {
        load: "1KiB × 6",
        title: "Produce 1 KiB records, 6 partitions",
        shown: |it| format!("{:.0} MB/s", it.mb_a_second),
        compared: |it| it.mb_a_second,
        more_is_better: true,
    },
    Line {
        load: "1KiB × 6",
        title: "… CPU time",
        shown: |it| format!("{:.1} CPU-s/GB", it.cpu_seconds_a_gb),
        compared: |it| it.cpu_seconds_a_gb,
        more_is_better: false,
    },
    Line {
        load: "1KiB × 6",
        title: "… disk writes of three brokers per byte produced",
        shown: |it| format!("{:.1} bytes", it.written_a_byte),
        compared: |it| it.written_a_byte,
        more_is_better: false,
    },
    Line {
        load: "1KiB × 6",
        title: "… memory of three brokers",
        shown: |it| format!("{:.2} GB", it.resident_mb / 1e3),
        compared: |it| it.resident_mb,
        more_is_better: false,
    },
    Line {
        load: "read back",
        title: "Consume those records",
        shown: |it| {
            format!(
                "{:.0} MB/s, {:.1} CPU-s/GB",
                it.mb_a_second, it.cpu_seconds_a_gb
            )
        },
        compared: |it| it.mb_a_second,
        more_is_better: true,
    },
    Line {
        load: "1KiB × 1",
        title: "Produce 1 KiB records, 1 partition",
        shown: |it| format!("{:.0} MB/s", it.mb_a_second),
        compared: |it| it.mb_a_second,
        more_is_better: true,
    },
    Line {
        load: "100B × 6",
        title: "Produce 100-byte records, 6 partitions",
        shown: |it| format!("{:.0} thousand/s", it.records_a_second / 1e3),
        compared: |it| it.records_a_second,
        more_is_better: true,
    },
    Line {
        load: "1KiB × 600",
        title: "Produce 1 KiB records, 600 partitions",
        shown: |it| format!("{:.1} thousand/s", it.records_a_second / 1e3),
        compared: |it| it.records_a_second,
        more_is_better: true,
    },
    Line {
        load: "2000 a second",
        title: "Produce latency (p50 / p99) at 2,000 single records/s",
        shown: latencies,
        compared: |it| it.p50_ms.unwrap_or(f64::NAN),
        more_is_better: false,
    },
    Line {
        load: "200 a second",
        title: "Produce latency (p50 / p99) at 200 single records/s",
        shown: latencies,
        compared: |it| it.p50_ms.unwrap_or(f64::NAN),
        more_is_better: false,
    },
    Line {
        load: "1000 partitions",
        title: "Create 1,000 partitions, until all have leaders",
        shown: |it| format!("{:.1} s", it.p50_ms.unwrap_or(f64::NAN) / 1e3),
        compared: |it| it.p50_ms.unwrap_or(f64::NAN),
        more_is_better: false,
    },
    Line {
        load: "1000 partitions",
        title: "… memory of three brokers afterwards",
        shown: |it| format!("{:.2} GB", it.resident_mb / 1e3),
        compared: |it| it.resident_mb,
        more_is_better: false,
    },
];

fn latencies(figures: &Figures) -> String {
    let shown = |time: Option<f64>| time.map_or("-".to_owned(), |time| format!("{time:.1}"));
    let (p50, p99) = (shown(figures.p50_ms), shown(figures.p99_ms));
    format!("{p50} / {p99} ms, {:.2} cores", figures.cpu_cores)
}

/// Writes the page to `path`, and the plots into the folder `performance` beside it.
pub(crate) fn write(path: &Path, results: &Results) -> anyhow::Result<()> {
    let folder = path.parent().unwrap_or(Path::new(".")).join("performance");
    fs::create_dir_all(&folder).context("cannot create the directory for the charts")?;
    let p99 = |figures: &Figures| figures.p99_ms;
    let axes = Axes {
        title: "p99 produce latency by load (1 KiB, 6 partitions)",
        x: "MB/s",
        y: "ms",
    };
    plot(&folder.join("load.svg"), &axes, &results.rising_load, p99)?;
    let cost = |figures: &Figures| Some(figures.cpu_seconds_a_gb);
    let axes = Axes {
        title: "CPU time per GB by number of partitions",
        x: "partitions",
        y: "CPU-s/GB",
    };
    let curves = &results.more_partitions;
    plot(&folder.join("partitions.svg"), &axes, curves, cost)?;
    fs::write(path, text(results)).context("cannot write the performance page")
}

fn text(results: &Results) -> String {
    let Disk {
        sync_p50_ms,
        sync_p99_ms,
        mb_a_second,
    } = results.disk;
    let mut text = format!(
        "# Performance\n\n\
        `make bench` generates this page. It measures drave and Apache Kafka 4.4.0 in turn on one machine.\n\
        The three brokers and the load generator share that machine, so only the ratios apply elsewhere.\n\n\
        All loads use three replicas, `acks=all`, idempotent producers and uncompressed random bytes, after\n\
        20 s of warm-up at full load. drave syncs each record on a majority before it acknowledges it. Kafka\n\
        does not sync by default; the column \"Kafka, fsync\" uses `log.flush.interval.messages=1`.\n\n\
        | Environment | |\n| --- | --- |\n\
        | {} | {} |\n\
        | Disk, without a broker | fdatasync of 4 KiB {sync_p50_ms:.2} ms (p99 {sync_p99_ms:.1}), {mb_a_second:.0} MB/s sequential writes |\n\n\
        | Load |",
        results.version,
        machine::description(),
    );
    for (_, title) in TARGETS {
        write!(text, " {title} |").expect("writing to a String cannot fail");
    }
    text += " drave / Kafka |\n| --- | --- | --- | --- | --- |\n";
    for line in &LINES {
        let of = |target: &str| {
            let row = |row: &&Row| row.target == target && row.scenario == line.load;
            results.rows.iter().find(row).map(|row| &row.figures)
        };
        let mut cells = vec![line.title.to_owned()];
        cells.extend(TARGETS.map(|(name, _)| of(name).map_or("-".to_owned(), line.shown)));
        let pair = of("drave").zip(of("kafka"));
        let ratio = pair.map(|(drave, kafka)| (line.compared)(drave) / (line.compared)(kafka));
        cells.push(match ratio.filter(|ratio| ratio.is_finite()) {
            None => "-".to_owned(),
            Some(ratio) if line.more_is_better => format!("**{ratio:.1}×**"),
            Some(ratio) => format!("{ratio:.2}×"),
        });
        writeln!(text, "| {} |", cells.join(" | ")).expect("writing to a String cannot fail");
    }
    text += "\n\
        The last column compares drave with Kafka's default configuration. Higher is better for the bold\n\
        ratios, and lower is better for the others. Latency ratios compare only the medians. A dash marks a\n\
        load that the target did not complete.\n\n\
        - All three replicas share one disk, so sustained throughput is at most 1/3 of its sequential rate.\n\
        - The targets run at different times. Where Kafka is faster with fsync than without, the difference\n  \
        shows the noise of the machine.\n\
        - The page cache is not controlled, so the read-back may come from disk for one target and from\n  \
        memory for another.\n\n\
        ![p99 produce latency by load](performance/load.svg)\n\n\
        ![CPU time by number of partitions](performance/partitions.svg)\n\n\
        ## CPU profiles\n\n\
        ```sh\n\
        make bench BENCH='--scenario latency --scenario throughput --flame-graphs docs/performance'\n\
        ```\n\n\
        At full throughput, most CPU time goes to copying into the page cache, and the disk is the limit.\n\
        With single records, CPU time is spread over syncs, sockets and openraft's tasks.\n\n\
        ![CPU profile at 2,000 single records/s](performance/2000-a-second.svg)\n\n\
        ![CPU profile with 1 KiB records at full throughput](performance/1KiB-x-6.svg)\n\n\
        ## Steady state\n\n\
        `make bench BENCH='--steady 60'` writes 10 MB/s for an hour, while retention deletes at the same\n\
        rate. The latency chart includes the effects of other work on the machine.\n\n\
        ![Memory, file descriptors, disk usage and p99 latency over an hour](performance/steady.svg)\n\n\
        ## Other measurements\n\n\
        `make bench` does not refresh these figures. Each is a single run with three brokers on one machine.\n\n\
        | Load | drave | Kafka 4.4.0 | Commit and method |\n\
        | --- | --- | --- | --- |\n\
        | Replay of small batches from disk, 1 of 100 partitions | 45 MB/s | 171 MB/s | 5ac9468; franz-go consumer, empty page cache, 2 cores (AMD EPYC) |\n\
        | Replay of small batches from disk, all 100 partitions | 104 MB/s | 671 MB/s | As above |\n\
        | The same replay, on one broker limited to 3,000 reads/s and 125 MB/s | 9.9 MB/s | 109 MB/s | As above, on a busy machine |\n\
        | Transactions of 10 producers | 280/s | 22/s with fsync | Recorded in ca29feb; `make bench BENCH='--scenario transactions'` |\n\
        | 1,000 partitions: time until writable, idle CPU, failover after `kill -9` | 1.3 s, 0.02 cores, 0.25 s | Not run | Recorded in 356daae; `cargo test --release --test load scale -- --nocapture` |\n";
    text
}

const COLORS: [RGBColor; 3] = [
    RGBColor(200, 30, 80),
    RGBColor(30, 100, 180),
    RGBColor(110, 110, 110),
];

struct Axes {
    title: &'static str,
    x: &'static str,
    y: &'static str,
}

/// Draws the curves with logarithmic axes.
fn plot(
    path: &Path,
    axes: &Axes,
    curves: &[Curve],
    value: impl Fn(&Figures) -> Option<f64>,
) -> anyhow::Result<()> {
    let lines: Vec<(&str, Vec<(f64, f64)>)> = (curves.iter())
        .map(|curve| {
            let points = curve.points.iter();
            let points = points.filter_map(|(x, figures)| Some((*x, value(figures)?)));
            (curve.target, points.collect())
        })
        .collect();
    let all = || lines.iter().flat_map(|(_, points)| points);
    let range = |of: fn(&(f64, f64)) -> f64, above: f64| {
        let least = all().map(of).fold(f64::MAX, f64::min).max(1e-3);
        least * 0.8..all().map(of).fold(least, f64::max) * above
    };
    let root = SVGBackend::new(path, (800, 360)).into_drawing_area();
    root.fill(&WHITE)?;
    // Above the curves is room for their names.
    let (xs, ys) = (range(|point| point.0, 1.25), range(|point| point.1, 8.0));
    let mut chart = ChartBuilder::on(&root)
        .caption(axes.title, ("sans-serif", 16))
        .margin(10)
        .x_label_area_size(40)
        .y_label_area_size(60)
        .build_cartesian_2d(xs.log_scale(), ys.log_scale())?;
    (chart.configure_mesh())
        .x_desc(axes.x)
        .y_desc(axes.y)
        .light_line_style(WHITE)
        .draw()?;
    for (index, (name, points)) in lines.iter().enumerate() {
        let color = COLORS[index % COLORS.len()];
        let title = TARGETS.iter().find(|(target, _)| target == name);
        (chart.draw_series(LineSeries::new(
            points.iter().copied(),
            color.stroke_width(2),
        ))?)
        .label(title.map_or(*name, |(_, title)| title))
        .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], color));
        let dots = points
            .iter()
            .map(|point| Circle::new(*point, 3, color.filled()));
        chart.draw_series(dots)?;
    }
    (chart.configure_series_labels())
        .position(SeriesLabelPosition::UpperLeft)
        .border_style(BLACK)
        .background_style(WHITE)
        .draw()?;
    root.present()?;
    Ok(())
}
