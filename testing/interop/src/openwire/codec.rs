//! Compares the broker's codec with the Java client's `OpenWireFormat`, on the frames of `ReferenceFrames.java`.

use super::{Jvm, Outcome, Result, Rig};
use packhorse_openwire::Frame;

pub(super) fn compare(rig: &Rig<'_>) -> Outcome {
    let output = Jvm::start(&rig.java, &["frames"])?.finish()?;
    let values = output
        .lines()
        .map(|line| compare_frame(line).map_err(|error| format!("{error}\n{line}")));
    match values.sum::<Result<usize, _>>()? {
        0 => Err("no values were compared".into()),
        values => Ok(Some(format!(
            "{} frames and {values} field values agree",
            output.lines().count()
        ))),
    }
}

/// A round trip cannot tell that two fields of one type are swapped, so fields that have the same name in both codecs
/// are compared too. Returns their number.
fn compare_frame(line: &str) -> Result<usize> {
    let (hex, values) = line.split_once(' ').ok_or("no values")?;
    let bytes = (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16));
    let bytes = bytes.collect::<Result<Vec<_>, _>>()?;
    let frame = Frame::decode(&bytes)?;
    let mut encoded = Vec::new();
    frame.encode(&mut encoded);
    if encoded != bytes {
        return Err(format!("{frame:?} is encoded differently").into());
    }

    // Reduce our debug output to the spelling of the other codec's fields.
    let ours = format!("{frame:?}")
        .replace("Some(", "")
        .replace(['_', '"'], "")
        .to_lowercase();
    let has = |name: &str, value: &str| ours.contains(&format!(" {name}: {value}"));

    let mut compared = 0;
    for field in values.to_lowercase().split(' ') {
        let Some((name, value)) = field.split_once('=') else {
            continue;
        };
        if !has(name, "") || has(name, "secret") {
            continue;
        }

        if !has(name, value) {
            return Err(format!("{name} must be {value} in {frame:?}").into());
        }
        compared += 1;
    }
    Ok(compared)
}
