//! Footers as rhea writes them: before the body, with string keys.

use super::*;

const PROPERTIES: &[u8] = b"\x00\x53\x73\x45";
const FOOTER: &[u8] = b"\x00\x53\x78\xc1\x08\x02\xa1\x03sum\x52\x01";
const DATA: &[u8] = b"\x00\x53\x75\xa0\x02hi";
const SEQUENCE: &[u8] = b"\x00\x53\x76\x45";
const VALUE: &[u8] = b"\x00\x53\x77\xa1\x02hi";

#[test]
fn a_footer_may_precede_any_body() {
    for (body, count, kind) in [
        (DATA, 2, Section::Data),
        (SEQUENCE, 2, Section::Sequence),
        (VALUE, 1, Section::Value),
    ] {
        let bytes = [PROPERTIES, FOOTER, &body.repeat(count)].concat();
        let view = MessageView::parse(&bytes, &Limits::default()).expect("a message");
        assert_eq!(
            (view.layout().body_kind(), view.body().count()),
            (Some(kind), count)
        );
        assert_eq!(
            view.footer().and_then(|footer| footer.get("sum")?.as_u32()),
            Some(1)
        );
        assert_eq!(view.bare_and_footer(), bytes);
        crate::fuzz::message(&bytes);
    }
}

#[test]
fn an_early_footer_permits_no_other_disorder() {
    for sections in [
        [FOOTER, DATA, FOOTER],
        [FOOTER, FOOTER, DATA],
        [DATA, FOOTER, DATA],
        [FOOTER, VALUE, VALUE],
        [FOOTER, DATA, SEQUENCE],
        [FOOTER, PROPERTIES, DATA],
    ] {
        let bytes = sections.concat();
        let limits = Limits::default();
        let error = MessageView::parse(&bytes, &limits).expect_err("out of order");
        assert!(matches!(error, DecodeError::SectionOrder { .. }), "{error}");
        assert_eq!(BodyScan::new(&limits).push(&bytes), Err(error));
    }
}
