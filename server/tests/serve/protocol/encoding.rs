//! Protobuf without a schema, for the fields that Folio's types lack.

const VARINT: u64 = 0;
const LENGTH_DELIMITED: u64 = 2;

fn varint(mut value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while value >= 0x80 {
        bytes.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    bytes.push(value.to_le_bytes()[0]);
    bytes
}

fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let length = input.iter().position(|byte| *byte < 0x80)? + 1;
    let bytes = input.split_off(..length)?;
    Some(bytes.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

/// Encodes a field with an integer, a flag or an enum's value.
pub(super) fn number(field: u64, value: u64) -> Vec<u8> {
    [varint(field << 3 | VARINT), varint(value)].concat()
}

/// Encodes a field with a string, bytes or a message.
pub(super) fn bytes(field: u64, value: &[u8]) -> Vec<u8> {
    [varint(field << 3 | LENGTH_DELIMITED), varint(value.len() as u64), value.to_vec()].concat()
}

/// Prefixes a section of a frame with its size.
pub(super) fn sized(section: &[u8]) -> Vec<u8> {
    [&u32::try_from(section.len()).unwrap().to_be_bytes(), section].concat()
}

/// Takes a section that is prefixed with its size.
pub(super) fn take_sized<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let size = u32::from_be_bytes(input.split_off(..4)?.try_into().ok()?);
    input.split_off(..size as usize)
}

/// Returns the frame of a command of type `kind`.
pub(super) fn raw_frame(kind: u64, body: &[u8]) -> Vec<u8> {
    sized(&sized(&[number(1, kind), bytes(kind, body)].concat()))
}

/// Returns `message` without the field that the numbers in `path` lead to, or `None` if it cannot be parsed.
pub(super) fn without(mut message: &[u8], path: &[u64]) -> Option<Vec<u8>> {
    let mut rest = Vec::new();

    while !message.is_empty() {
        let tag = take_varint(&mut message)?;
        let field = tag >> 3;
        let value = take_varint(&mut message)?;

        let encoded = match tag & 7 {
            VARINT => number(field, value),
            LENGTH_DELIMITED => {
                let body = message.split_off(..usize::try_from(value).ok()?)?;
                match path.strip_prefix(&[field]) {
                    None | Some([]) => bytes(field, body),
                    Some(inner) => bytes(field, &without(body, inner)?),
                }
            }
            _ => return None,
        };
        if path != [field] {
            rest.extend(encoded);
        }
    }
    Some(rest)
}
