use super::*;

fn by(actor: u64, seq: u64) -> Origin {
    let stamp = Stamp { time: Hlc::from_parts(seq, 0), actor: ActorId::new(actor), seq };
    Origin { stamp, unbroken_since: 0 }
}

fn integer(counter: &Counter) -> i128 {
    counter.total().integer
}

#[test]
fn float_sums_are_formatted_without_rounding_noise() {
    for (base, by, shown) in [
        ("0.1", 0.2, "0.3"),
        ("0.7", 0.1, "0.8"),
        ("10.50", 0.1, "10.6"),
        ("5.0e3", 2.0e2, "5200"),
        ("3", -3.0, "0"),
        ("3.0", -3.5, "-0.5"),
        ("1000.1", -1000.0, "0.1"),
        ("-0.3", 0.3, "0"),
        ("1234567890.123456", 0.0, "1234567890.123456"),
        ("0.1234567890123457", 0.0, "0.1234567890123457"),
        ("1e20", 1.0, "100000000000000000000"),
        ("0", 1e-17, "0.00000000000000001"),
        ("0", 1e-30, "0"),
        ("0", 0.000_000_123, "0.000000123"),
        ("123456789.1", 0.000_001, "123456789.100001"),
    ] {
        let sum = Sum { integer: 0, float: by };
        let text = decimal(base.parse().unwrap(), sum.to_f64());
        assert_eq!(text, shown, "{base} + {by}");
    }
    assert_eq!(&counted(b"5", Sum { integer: 0, float: 0.5 })[..], b"5.5");
    assert_eq!(&counted(b"1.5", Sum { integer: 2, float: 0.0 })[..], b"3.5");
}

#[test]
fn largest_decodable_sum_does_not_overflow() {
    assert_eq!(counted(b"1", Sum { integer: i128::MAX, float: 1.0 }), i128::MAX.to_string());
}

#[test]
fn increments_add_up_despite_duplicate_delivery() {
    let (mut here, mut there) = (Counter::default(), Counter::default());
    let first = here.add(Amount::Integer(5), by(1, 1));
    here.add(Amount::Integer(-2), by(1, 2));
    there.add(Amount::Integer(10), by(2, 1));
    there.join(&here);
    assert!(!there.join(&first), "an earlier share changes nothing");
    assert_eq!(integer(&there), 13);
}

#[test]
fn reset_removes_only_observed_increments() {
    let (mut here, mut there) = (Counter::default(), Counter::default());
    here.add(Amount::Integer(10), by(1, 1));
    there.join(&here);
    let reset = there.clear().unwrap();
    here.add(Amount::Integer(5), by(1, 2));
    for counter in [&mut here, &mut there] {
        counter.join(&reset);
    }
    there.join(&here);
    assert_eq!((integer(&here), integer(&there)), (5, 5));
    assert!(there.clear().is_some() && !there.is_active() && there.clear().is_none());
    here.join(&there);
    assert_eq!(integer(&here), 0);
    here.add(Amount::Integer(1), by(1, 3));
    assert_eq!(integer(&here), 1);
}

#[test]
fn actor_starts_new_share_after_eviction() {
    let (mut here, mut elsewhere) = (Counter::default(), Counter::default());
    here.add(Amount::Integer(10), by(1, 1));
    elsewhere.join(&here);
    let mut evicted = Counter::default();
    evicted.add(Amount::Integer(1), Origin { unbroken_since: 1, ..by(1, 2) });
    elsewhere.join(&evicted);
    assert_eq!(integer(&elsewhere), 11);
    // The actor gets its older share back, but must still not continue that share.
    evicted.join(&here);
    evicted.add(Amount::Integer(1), Origin { unbroken_since: 2, ..by(1, 3) });
    elsewhere.join(&evicted);
    assert_eq!(integer(&elsewhere), 12);
}
