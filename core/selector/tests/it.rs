//! The grammar, its errors and limits, and properties of evaluation.

use packhorse_selector::{Field, Fields, Key, MAX_BYTES, MAX_DEPTH, Selector, Value};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// Fixed fields, and the property `x`.
struct Message<'a>(Value<'a>);

impl Fields for Message<'_> {
    fn get(&self, field: Field<'_>) -> Value<'_> {
        match field {
            Field::Priority | Field::Property("seven" | "größe" | "$a_1" | "order-id") => {
                Value::Integer(7)
            }
            Field::Property("tenth") => Value::Float(0.1),
            Field::Property("name") => Value::Text("it's 5%".into()),
            Field::Property("digit") => Value::Text("7".into()),
            Field::Property("yes") => Value::Bool(true),
            Field::Property("bytes") => Value::Other,
            Field::Property("x") => self.0.borrowed(),
            _ => Value::Null,
        }
    }
}

fn matches(text: &str, x: Value<'_>) -> bool {
    Selector::parse(text)
        .unwrap_or_else(|error| panic!("{text}: {error}"))
        .matches(&Message(x))
}

/// Asserts that each selector is true, false or unknown (`None`). `selectors` are separated by
/// semicolons.
fn assert_truth(expected: Option<bool>, selectors: &str) {
    for text in selectors.split(';') {
        let is_true = matches(text, Value::Null);
        let is_false = matches(&format!("NOT ({text})"), Value::Null);
        assert_eq!(is_true, expected == Some(true), "{text}");
        assert_eq!(is_false, expected == Some(false), "{text}");
    }
}

#[test]
fn literals_and_identifiers_follow_java() {
    assert_truth(
        Some(true),
        "seven = 7L; seven = 0x7; 0x1e+1 = 31; 010 = 8; seven = 7.; seven = .7E1; seven = +70e-1d; 0xffffffffffffffffL = -1;
         -9223372036854775808 < 9223372036854775807; name = 'it''s 5%'; größe = $a_1; \"order-id\" = 7; JMSPriority=7and yes;
         \tyes\x0c=\r\ntrue; SEVEN is null",
    );
    assert!(matches("", Value::Null) && matches(" \n", Value::Null));
}

#[test]
fn operators_have_their_precedence_and_promote_numbers() {
    assert_truth(
        Some(true),
        "1 + 2 * 3 = seven; 10 - 2 - 1 = seven; - -seven = 7; seven / 2 = 3; seven / 2.0 = 3.5; seven % 4 != 2; tenth = 0.1f;
         tenth <> 0.1; tenth * 10 = 1; 9007199254740993 > 9007199254740992; yes OR yes AND FALSE; NOT seven = 8;
         seven BETWEEN 7 AND 3 + 4 AND yes; seven NOT BETWEEN 8 AND 6; (seven > 1) = yes; 0.0 / 0 <> 0.0 / 0;
         digit IN ('6', '7'); digit NOT IN ('8'); name LIKE '%5!%' ESCAPE '!'; digit NOT LIKE '\\_' ESCAPE '\\'",
    );
}

#[test]
fn null_is_unknown_unless_another_term_decides() {
    assert_truth(
        None,
        "x; x = x; x <> 1; x + 1 > 0; x IN ('a'); x NOT LIKE '%'; x AND yes; x OR FALSE; seven / 0 = 0",
    );
    assert_truth(
        None,
        "seven IN ('7'); seven NOT IN ('8'); yes NOT IN ('true')",
    );
    assert_truth(
        Some(true),
        "x OR yes; yes OR x; bytes IS NOT NULL; seven NOT BETWEEN x AND 6",
    );
    assert_truth(
        Some(false),
        "x AND FALSE; FALSE AND x; seven BETWEEN x AND 6",
    );
}

#[test]
fn comparisons_of_unlike_types_are_false() {
    assert_truth(
        Some(false),
        "digit = 7; digit <> 7; digit > 1; name > digit; yes = 1; bytes = bytes; seven LIKE '7'; seven",
    );
}

#[test]
fn an_error_gives_its_position_and_reason() {
    for (text, expected) in [
        (
            "größe = ",
            "9: expected an identifier or a literal, found the end",
        ),
        (
            "a == 1",
            "4: expected an identifier or a literal, found \"=\"",
        ),
        ("a = 'b", "5: this quote is not closed"),
        ("(a", "3: expected \")\""),
        ("1a = 1", "2: expected an operator"),
        ("a && b", "3: unexpected character '&'; write AND"),
        ("a = NULL", "5: write IS NULL"),
        ("escape = 0", "1: expected an identifier"),
        ("TRUE = 0", "8: expected a condition, found a number"),
        ("a < 'b'", "5: expected a number, found a string"),
        ("a OR b + 1", "6: expected a condition"),
        ("7 LIKE '7'", "1: expected a string"),
        ("a IN (1)", "7: expected a string in single quotes"),
        ("a NOT b", "7: expected BETWEEN, IN or LIKE"),
        ("a LIKE 'b' ESCAPE ''", "19: expected one character"),
        ("a = 9223372036854775808", "5: expected a valid Java long"),
        ("a = 1e999", "5: expected a valid"),
        ("a = 09", "5: expected a valid"),
        (
            &"a".repeat(MAX_BYTES + 1),
            "65537: the selector has 65537 bytes; the limit is 65536",
        ),
        (
            &"(".repeat(MAX_BYTES),
            "66: the nesting reaches 65 levels; the limit is 64",
        ),
        (&"-".repeat(MAX_BYTES), "66: the nesting"),
        (&"NOT ".repeat(1000), "261: the nesting"),
        (
            &format!("a LIKE '{}'", "_".repeat(1025)),
            "8: the LIKE pattern has 1025 characters; the limit is 1024",
        ),
    ] {
        let error = Selector::parse(text).unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("invalid selector at position {expected}")),
            "{text:.40}: {error}"
        );
    }
}

#[test]
fn selectors_at_the_limits_are_evaluated() {
    let deepest = format!(
        "{}yes{}",
        "(x OR yes AND yes = ".repeat(MAX_DEPTH),
        ")".repeat(MAX_DEPTH)
    );
    assert!(matches(&deepest, Value::Null));

    let long_disjunction = format!("{}yes", "x OR ".repeat(13_000));
    assert!(matches(&long_disjunction, Value::Null));

    let long_sum = format!("0{} = 30000", "+1".repeat(30_000));
    assert!(matches(&long_sum, Value::Null));

    // A backtracking matcher would never finish this.
    let many_wildcards = format!("x LIKE '{}%b%'", "%a_".repeat(300));
    assert!(!matches(
        &many_wildcards,
        Value::Text("a".repeat(100_000).into())
    ));
}

#[test]
fn only_a_required_equality_is_offered_for_indexing() {
    for (text, expected) in [
        (
            "a = 1 AND (b AND 'c' = JMSCorrelationID)",
            Some((Field::CorrelationId, Key::Text("c"))),
        ),
        (
            "b = TRUE AND a IN ('c')",
            Some((Field::Property("a"), Key::Text("c"))),
        ),
        (
            "a = -1",
            Some(Field::Property("a")).zip(Value::Double(-1.0).key()),
        ),
        ("a = 1 OR b = 1", None),
        ("NOT a = 1", None),
        ("a = b AND a + 1 = 2 AND a IN ('c', 'd')", None),
    ] {
        assert_eq!(
            Selector::parse(text).unwrap().equality(),
            expected,
            "{text}"
        );
    }
}

/// The obvious, exponential matcher, with `!` as the escape character.
fn like_by_definition(pattern: &[char], text: &[char]) -> bool {
    match pattern {
        [] => text.is_empty(),
        ['%', rest @ ..] => {
            (0..=text.len()).any(|skipped| like_by_definition(rest, &text[skipped..]))
        }
        ['_', rest @ ..] => !text.is_empty() && like_by_definition(rest, &text[1..]),
        ['!', char @ ('%' | '_' | '!'), rest @ ..] | [char, rest @ ..] => {
            text.first() == Some(char) && like_by_definition(rest, &text[1..])
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn like_agrees_with_its_definition(pattern in "([aé_!]|%){0,7}", text in "([é%!\n]|a){0,6}") {
        let [pattern_chars, text_chars] = [&pattern, &text].map(|text| text.chars().collect::<Vec<_>>());
        let found = matches(&format!("x LIKE '{pattern}' ESCAPE '!'"), Value::Text(text.into()));
        prop_assert_eq!(found, like_by_definition(&pattern_chars, &text_chars));
    }

    #[test]
    fn equal_numbers_have_equal_keys(bits: i64, shift in 0..64) {
        let number = bits >> shift;
        for value in [Value::Double(number as f64), Value::Float(number as f64 as f32)] {
            assert!(matches(&format!("x = {number}"), value.clone()));
            assert_eq!(value.key(), Value::Integer(number).key());
        }
    }

    #[test]
    fn any_sequence_of_tokens_is_parsed_or_refused(text in r#"(x|1|0x|e|'é%'|[-=<(),.'"/]| (AND|NOT|IN|LIKE|IS|NULL|BETWEEN) |.){0,8}"#) {
        packhorse_selector::fuzz(text.as_bytes());
    }
}
