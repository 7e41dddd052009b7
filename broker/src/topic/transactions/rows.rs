//! The text form of the lists of writers and aborted transactions.
//!
//! Rows are separated by spaces, and their numbers by commas. Each number is the difference from the previous row.

use std::fmt::Write as _;

/// Appends `row` to `text`. `previous` must be the last row of `text`, or zeros, and is set to `row`.
pub(super) fn push<const N: usize>(text: &mut String, previous: &mut [i64; N], row: [i64; N]) {
    for (column, (number, previous)) in row.into_iter().zip(previous).enumerate() {
        if !text.is_empty() {
            text.push(if column == 0 { ' ' } else { ',' });
        }

        let _infallible = write!(text, "{}", number.wrapping_sub(*previous));
        *previous = number;
    }
}

/// Returns the rows of `text`, or `None` if it is malformed.
pub(super) fn parse<const N: usize>(text: &str) -> Option<Vec<[i64; N]>> {
    let mut row = [0_i64; N];
    let parse_row = |text: &str| {
        let mut numbers = text.split(',');
        for number in &mut row {
            *number = number.wrapping_add(numbers.next()?.parse().ok()?);
        }
        numbers.next().is_none().then_some(row)
    };

    text.split_terminator(' ').map(parse_row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_survive_encoding() {
        let rows = [[1 << 50, 3], [(1 << 50) + 2, -1], [i64::MIN, i64::MAX]];
        let mut text = String::new();
        let mut previous = [0; 2];
        for (index, row) in rows.into_iter().enumerate() {
            assert_eq!(parse(&text), Some(rows[..index].to_vec()));
            push(&mut text, &mut previous, row);
        }
        assert!(text.starts_with("1125899906842624,3 2,-4 "), "{text}");
        assert_eq!(parse(&text), Some(rows.to_vec()));
        assert_eq!((parse::<2>("1"), parse::<2>("1,2,3"), parse::<1>("x")), (None, None, None));
    }
}
