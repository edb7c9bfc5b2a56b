#![allow(clippy::unwrap_used)]

use super::*;

fn expression(cron: &str, tz: &str) -> Expression {
    Expression {
        cron: dialect::translate(cron, tz),
        tz: tz.to_owned(),
    }
}

fn time_ms(text: &str) -> i64 {
    text.parse::<Timestamp>().unwrap().as_millisecond()
}

/// Checks the slots from `expected`'s first to its last, and that a window at any minute between them has the same.
#[track_caller]
fn check_slots(cron: &str, tz: &str, expected: &[&str]) {
    let expression = expression(cron, tz);
    let from_ms = time_ms(expected[0]);
    let to_ms = time_ms(expected[expected.len() - 1]);
    let slots = between(&expression, from_ms, to_ms).unwrap();
    assert_eq!(
        slots.iter().map(|slot| &*slot.text).collect::<Vec<_>>(),
        expected
    );
    let calendar = Calendar::of(&expression).unwrap();
    for at_ms in (from_ms..=to_ms)
        .step_by(10 * 60_000)
        .flat_map(|at_ms| [at_ms, at_ms + 59_999])
    {
        let mut window = calendar.window(at_ms);
        window.retain(|slot| (from_ms..=to_ms).contains(&slot.time_ms));
        let passed = slots.partition_point(|slot| slot.time_ms <= at_ms);
        assert_eq!(
            window,
            &slots[passed.saturating_sub(2)..],
            "at {}",
            whole_second(at_ms).unwrap()
        );
    }
}

/// `record.py` writes the table.
#[test]
fn new_expressions_have_the_slots_of_debians_cron() {
    for line in include_str!("slots.tsv").lines() {
        let [cron, tz, start, expected] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let stored = expression(cron, tz);
        let start_ms = time_ms(start);
        let calendar = Calendar::of(&stored).unwrap();
        let minutes = calendar
            .after(start_ms)
            .take(6)
            .map(|slot| ((slot.time_ms - start_ms) / 60_000).to_string());
        assert_eq!(minutes.collect::<Vec<_>>().join(" "), expected, "{line}");
        assert_eq!(expression(&stored.cron, tz), stored);
    }
}

#[test]
fn an_expression_of_an_earlier_release_keeps_its_slots_and_gets_a_warning() {
    let stored = Expression {
        cron: "0 0 1-7 * */7".to_owned(),
        tz: "UTC".to_owned(),
    };
    assert_eq!(
        between(
            &stored,
            time_ms("2027-02-01T00:00Z"),
            time_ms("2027-02-28T00:00Z")
        )
        .unwrap()
        .len(),
        10
    );
    assert!(dialect::warnings(&stored.cron)[0].ends_with("'0 0 1-7 * +*/7'"));
    assert!(dialect::warnings("0 0 1-7 * +*/7").is_empty());
    assert!(
        dialect::warnings("0 0 */45 * *")[0].starts_with("`*/45` matches one day of every month")
    );
}

#[test]
fn a_skipped_time_fires_at_the_end_of_the_gap() {
    let berlin = [
        "2027-03-27T02:30:00+01:00",
        "2027-03-28T03:00:00+02:00",
        "2027-03-29T02:30:00+02:00",
    ];
    check_slots("30 2 * * *", "Europe/Berlin", &berlin);
    check_slots("15,30 2 28 3 *", "Europe/Berlin", &berlin[1..2]);
    // Santiago skips midnight, and Lord Howe only half an hour.
    let santiago = [
        "2026-09-05T00:00:00-04:00",
        "2026-09-06T01:00:00-03:00",
        "2026-09-07T00:00:00-03:00",
    ];
    check_slots("@daily", "America/Santiago", &santiago);
    let lord_howe = [
        "2026-10-03T02:15:00+10:30",
        "2026-10-04T02:30:00+11:00",
        "2026-10-05T02:15:00+11:00",
    ];
    check_slots("15 2 * * *", "Australia/Lord_Howe", &lord_howe);
}

#[test]
fn a_repeated_time_fires_once() {
    let berlin = [
        "2027-10-30T02:30:00+02:00",
        "2027-10-31T02:30:00+02:00",
        "2027-11-01T02:30:00+01:00",
    ];
    check_slots("30 2 * * *", "Europe/Berlin", &berlin);
    let santiago = [
        "2026-04-03T23:30:00-03:00",
        "2026-04-04T23:30:00-03:00",
        "2026-04-05T23:30:00-04:00",
    ];
    check_slots("30 23 * * *", "America/Santiago", &santiago);
    let lord_howe = [
        "2026-04-04T01:45:00+11:00",
        "2026-04-05T01:45:00+11:00",
        "2026-04-06T01:45:00+10:30",
    ];
    check_slots("45 1 * * *", "Australia/Lord_Howe", &lord_howe);
}

#[test]
fn wildcards_and_steps_follow_real_time() {
    let spring = [
        "2027-03-28T01:30:00+01:00",
        "2027-03-28T03:00:00+02:00",
        "2027-03-28T03:30:00+02:00",
    ];
    check_slots("*/30 * * * *", "Europe/Berlin", &spring);
    let autumn = [
        "2027-10-31T02:00:00+02:00",
        "2027-10-31T02:00:00+01:00",
        "2027-10-31T03:00:00+01:00",
    ];
    check_slots("@hourly", "Europe/Berlin", &autumn);
    let santiago = [
        "2026-04-04T23:00:00-03:00",
        "2026-04-04T23:00:00-04:00",
        "2026-04-05T00:00:00-04:00",
    ];
    check_slots("0 * * * *", "America/Santiago", &santiago);
    let lord_howe = [
        "2026-04-05T01:30:00+11:00",
        "2026-04-05T01:30:00+10:30",
        "2026-04-05T02:00:00+10:30",
    ];
    check_slots("*/30 * * * *", "Australia/Lord_Howe", &lord_howe);
}

#[test]
fn sunday_is_0_or_7_and_two_day_fields_are_alternatives() {
    for sunday in ["0 0 * * 0", "0 0 * * 7", "0 0 * * sun", "@weekly"] {
        check_slots(sunday, "UTC", &["2027-01-03T00:00:00+00:00"]);
    }
    check_slots(
        "0 0 2 * SUN",
        "UTC",
        &["2027-01-02T00:00:00+00:00", "2027-01-03T00:00:00+00:00"],
    );
}

#[test]
fn an_impossible_schedule_is_refused_with_the_reason() {
    for (cron, tz, expected) in [
        ("0 0 30 2 *", "UTC", "never fires"),
        ("0 0 L * +FRI#2", "Europe/Berlin", "never fires"),
        ("* * * * * *", "UTC", "expected 5 fields, found 6"),
        ("", "UTC", "expected 5 fields, found 0"),
        ("@reboot", "UTC", "the known names are @hourly"),
        ("61 * * * *", "UTC", "invalid cron expression `61 * * * *`"),
        (
            "*/90 * * * *",
            "UTC",
            "a step can't be more than 60 minutes",
        ),
        ("0 0 * * FRI-MON", "UTC", "`FRI-SAT,SUN-MON`"),
        ("0 22-4/2 * * *", "Europe/Berlin", "`22-23,0-4`"),
        ("1/0 1 * * *", "Europe/Berlin", "step cannot be zero"),
        ("*/0 * * * *", "UTC", "invalid cron expression"),
        (
            "@daily",
            "Europe/Atlantis",
            "unknown time zone `Europe/Atlantis`",
        ),
        ("@daily", "Etc/Unknown", "unknown time zone"),
        ("@daily", "../../etc/passwd", "unknown time zone"),
    ] {
        let refused = check(&expression(cron, tz), time_ms("2027-01-01T00:00Z")).unwrap_err();
        assert!(
            refused.message.contains(expected),
            "{cron} {tz}: {}",
            refused.message
        );
    }
    assert!(
        check(
            &expression("0 0 29 2 *", "UTC"),
            time_ms("2096-03-01T00:00Z")
        )
        .is_ok()
    );
}

#[test]
fn a_backfill_has_1_to_1000_slots() {
    let count = |minutes: i64| {
        between(&expression("* * * * *", "UTC"), 1, minutes * 60_000).map(|slots| slots.len())
    };
    assert_eq!(
        [0, 1, 1_000, 1_001].map(|minutes| count(minutes).ok()),
        [None, Some(1), Some(1_000), None]
    );
}

#[test]
fn no_time_makes_the_calendar_panic() {
    for at_ms in [i64::MIN, -1, 253_402_207_199_000, i64::MAX] {
        let expression = expression("@yearly", "Pacific/Kiritimati");
        assert_eq!(
            answer(&Question::Window {
                expression: expression.clone(),
                at_ms
            })
            .len(),
            1
        );
        assert_eq!(answer(&Question::Check { expression, at_ms }).len(), 1);
    }
}

/// A panic would end the coordinator, and any submitter can send an expression.
#[test]
fn no_field_makes_the_parser_panic() {
    let tokens = [
        "", "*", "0", "7", "65535", "-", "/", ",", "#", "L", "W", "+", "?", "SUN", "ß",
    ];
    let mut valid = 0;
    for text in tokens.iter().flat_map(|a| {
        tokens
            .iter()
            .flat_map(move |b| tokens.map(|c| format!("{a}{b}{c}")))
    }) {
        for position in [0, 2, 4] {
            let mut fields = ["0", "0", "*", "*", "*"];
            fields[position] = &text;
            valid += usize::from(check(&expression(&fields.join(" "), "UTC"), 0).is_ok());
        }
    }
    assert!(valid > 50, "{valid}");
}
