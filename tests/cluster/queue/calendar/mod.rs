//! The instants of schedules, against cronsim: an independent library that follows Debian's cron.

use std::process::Command;

use trine_protocol::ErrorCode;
use trine_protocol::queue::Timing;
use trine_queue::Calendar;
use trine_testkit::python;

/// 2025-01-01 and 2028-01-01.
const YEARS_MS: (u64, u64) = (1_735_689_600_000, 1_830_297_600_000);
/// Their clocks change at night, at midnight, by half an hour, and never.
const ZONES: [&str; 5] =
    ["Europe/Berlin", "America/New_York", "America/Santiago", "Australia/Lord_Howe", "Asia/Jakarta"];
const EXPRESSIONS: [&str; 10] = [
    "30 2 * * *",
    "0 0 * * *",
    "45 1,2,23 * * *",
    "15 * * * 0",
    "*/20 2 * * 7",
    "0 9 * * MON-FRI",
    "0 12 13 * FRI",
    "0 0 29 2 *",
    "0 18 L * *",
    "10 4 * JAN,jul 1#2",
];

const REFERENCE: &str = r#"
import datetime, itertools, sys, zoneinfo
from cronsim import CronSim
zoneinfo.reset_tzpath([])  # The system's table may be old.
first, last = int(sys.argv[1]), int(sys.argv[2])
for zone, expression in (case.split(" ", 1) for case in sys.argv[3:]):
    times = CronSim(expression, datetime.datetime.fromtimestamp(first / 1000, zoneinfo.ZoneInfo(zone)))
    print(*itertools.takewhile(lambda ms: ms < last, (int(time.timestamp()) * 1000 for time in times)))
"#;

fn calendar(cron: &str, zone: &str) -> Result<Calendar, trine_protocol::Error> {
    Calendar::of(&Timing { cron: cron.into(), zone: zone.into(), every_ms: 0 })
}

fn instants(cron: &str, zone: &str) -> Vec<u64> {
    calendar(cron, zone).unwrap().fire_times(YEARS_MS.0).take_while(|ms| *ms < YEARS_MS.1).collect()
}

#[test]
#[ignore = "needs Python with cronsim"]
fn instants_agree_with_another_library_for_three_years_in_five_zones() {
    let mut cases: Vec<(&str, &str)> = ZONES.iter().flat_map(|zone| EXPRESSIONS.map(|cron| (*zone, cron))).collect();
    // cronsim steps by whole hours, and so overlooks 2:00 and 2:20 after a clock has gone back by half of one.
    cases.retain(|case| *case != ("Australia/Lord_Howe", "*/20 2 * * 7"));
    assert!(instants("*/20 2 * * 7", "Australia/Lord_Howe").contains(&1_743_867_000_000), "2025-04-06T02:00+10:30");
    let mut reference = Command::new(python::with(&["cronsim", "tzdata"]));
    reference.args(["-c", REFERENCE, &YEARS_MS.0.to_string(), &YEARS_MS.1.to_string()]);
    let output = reference.args(cases.iter().map(|(zone, cron)| format!("{zone} {cron}"))).output().unwrap();
    let lines = String::from_utf8(output.stdout).unwrap();
    assert_eq!(lines.lines().count(), cases.len(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut differences = Vec::new();
    for ((zone, cron), line) in cases.into_iter().zip(lines.lines()) {
        let (ours, theirs): (_, Vec<u64>) =
            (instants(cron, zone), line.split_whitespace().map(|ms| ms.parse().unwrap()).collect());
        let only = |one: &[u64], other: &[u64]| {
            Vec::from_iter(one.iter().copied().filter(|ms| other.binary_search(ms).is_err()))
        };
        if ours != theirs {
            differences.push(format!(
                "{cron} in {zone}: only here {:?}, only there {:?}",
                only(&ours, &theirs),
                only(&theirs, &ours)
            ));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn the_spellings_that_people_paste_are_read() {
    let first = |cron, zone| Vec::from_iter(calendar(cron, zone).unwrap().fire_times(YEARS_MS.0).take(12));
    for (pasted, plain) in [
        ("@daily", "0 0 * * *"),
        ("@MIDNIGHT", "0 0 * * *"),
        ("@hourly", "0 * * * *"),
        ("@weekly", "0 0 * * 0"),
        ("@monthly", "0 0 1 * *"),
        ("@annually", "0 0 1 1 *"),
        ("0 0 * * 7", "0 0 * * SUN"),
        ("0 0 * * 5-7", "0 0 * * 0,5,6"),
        ("0 0 * * sat-sun", "0 0 * * 0,6"),
        (" 00\t03  * * mon-fri\r\n", "0 3 * * 1-5"),
        ("0 0 12 ? * MON", "0 12 * * 1"),
        ("5/20 * * * *", "5,25,45 * * * *"),
        ("*/60 */24 * * *", "0 0 * * *"),
        ("0 9 * January,may,december Monday-FRIDAY", "0 9 * 1,5,12 1-5"),
    ] {
        assert_eq!(first(pasted, ""), first(plain, "UTC"), "{pasted}");
    }
    assert_eq!(first("CRON_TZ=Asia/Jakarta 0 7 * * *", ""), first("0 0 * * *", ""));
    assert_eq!(first("0 7 * * *", "asia/jakarta"), first("0 0 * * *", ""));
}

#[test]
fn an_expression_that_cannot_mean_what_it_seems_to_is_refused_with_advice() {
    for (cron, advice) in [
        ("*/90 * * * *", "the minute starts over after 60"),
        ("*/90 * * * * *", "the second starts over after 60"),
        ("TZ=UTC 0 1,*/36 * * *", "the hour starts over after 24"),
        ("0 0 */45 * *", "the day starts over after 31"),
        ("0 22-2 * * *", "22-23,0-2"),
    ] {
        let error = calendar(cron, "").unwrap_err();
        assert!(error.code == ErrorCode::InvalidArgument && error.to_string().contains(advice), "{cron}: {error}");
    }
}

#[test]
fn what_names_no_instant_is_refused() {
    let wrong = [
        "* * * *",
        "60 * * * *",
        "*/0 * * * *",
        "0 0 30 2 *",
        "* * * 31 2,4,6,9,11 *",
        "@reboot",
        "@every 5m",
        "0 0 * * ß",
        "0 0 0 * * * 2030",
        " ",
    ];
    for (cron, zone) in
        wrong.map(|cron| (cron, "")).into_iter().chain([("@daily", "Berlin"), ("TZ=UTC @daily", "Asia/Tokyo")])
    {
        let result = calendar(cron, zone).and_then(|calendar| calendar.check());
        assert_eq!(result.map_err(|error| error.code), Err(ErrorCode::InvalidArgument), "{cron} in {zone}");
    }
}

#[test]
fn the_rarest_instants_pass_the_check() {
    for weekday in 0..7 {
        let cron = format!("0 0 29 2 +{weekday}");
        assert_eq!(calendar(&cron, "America/New_York").unwrap().check(), Ok(()), "{cron}");
    }
}

#[test]
fn no_expression_makes_the_parser_panic() {
    let parts =
        ["*", "?", "L", "W", "#", "/", "-", ",", "+", "0", "7", "31", "255", "65535", "4294967296", "MON", "LW", "@"];
    let mut random = trine_primitives::random::Random::new(7);
    let mut read = 0;
    for _ in 0..20_000 {
        let mut fields = ["0", "0", "*", "*", "*"].map(str::to_owned);
        fields[random.below(5) as usize] =
            (0..=random.below(4)).map(|_| parts[random.below(parts.len() as u64) as usize]).collect();
        read += usize::from(calendar(&fields.join(" "), "").and_then(|calendar| calendar.check()).is_ok());
    }
    assert!((500..19_000).contains(&read), "{read}");
}
