//! A payment request as a QR code on the terminal.
//!
//! Two rows of the code share one line, as halves of a character. The code brings its own black and white: in the terminal's colours
//! it would be a negative on a dark one, which many wallets do not read.

use super::failure::Failure;
use super::output;
use qrcode::{Color, EcLevel, QrCode};
use std::io::{stderr, stdout};

/// White around the code: what the standard wants, and what readers still take if there is no room for it.
const MARGINS: [usize; 2] = [4, 2];

/// Black on white of the 256 colours that no theme changes.
const BLACK_ON_WHITE: &str = "\x1b[38;5;16;48;5;231m";
const AS_BEFORE: &str = "\x1b[0m";

/// Of a terminal, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Room {
    columns: usize,
    lines: usize,
}

/// Prints it below the result; beside a result in JSON, which is for a program, on standard error.
pub(super) fn show(payment_request: &str, beside: bool) -> Result<(), Failure> {
    let size = if beside {
        rustix::termios::tcgetwinsize(stderr())
    } else {
        rustix::termios::tcgetwinsize(stdout())
    };
    let room = match size {
        Ok(size) if size.ws_col > 0 => Some(Room { columns: size.ws_col.into(), lines: size.ws_row.into() }),
        // No terminal, or one that does not know: whoever reads it may have said how wide he is, as `watch` does.
        _ => variable("COLUMNS")
            .map(|columns| Room { columns, lines: variable("LINES").unwrap_or(usize::MAX) }),
    };
    // Upper case has a denser alphabet in QR codes, and means the same.
    let picture = match draw(&payment_request.to_uppercase(), room) {
        Ok(picture) => picture,
        Err(why) => {
            output::note(&format!("muxcli: no QR code: {why}"));
            return Ok(());
        }
    };
    let lines = picture.lines().count();
    if beside {
        output::note_own(&picture)
    } else {
        output::print_own(&picture)?
    }
    if let Some(room) = room.filter(|room| room.lines < lines) {
        output::note(&format!(
            "muxcli: the QR code has {lines} lines and this terminal shows {}: make it higher, or its letters smaller",
            room.lines
        ));
    }
    Ok(())
}

fn variable(name: &str) -> Option<usize> {
    std::env::var(name).ok()?.trim().parse().ok().filter(|size| *size > 0)
}

/// # Errors
/// Why it cannot be read there.
fn draw(text: &str, room: Option<Room>) -> Result<String, String> {
    if text.is_empty() {
        return Err("of this invoice the cluster does not have the text".into());
    }
    // The lowest level of redundancy makes the smallest code: a screen has no scratches.
    let code = QrCode::with_error_correction_level(text, EcLevel::L)
        .map_err(|_| format!("{} characters are more than one can hold", text.len()))?;
    let columns = room.map_or(usize::MAX, |room| room.columns);
    let Some(margin) = MARGINS.into_iter().find(|margin| code.width() + 2 * margin <= columns) else {
        let least = code.width() + 2 * MARGINS[1];
        return Err(format!(
            "it takes {least} columns and this terminal has {columns}: make it wider, or its letters smaller"
        ));
    };
    let size = code.width() + 2 * margin;
    let is_black = |column: usize, row: usize| {
        let within = |at: usize| at.checked_sub(margin).filter(|at| *at < code.width());
        matches!((within(column), within(row)), (Some(column), Some(row)) if code[(column, row)] == Color::Dark)
    };
    let mut picture = String::new();
    for row in (0..size).step_by(2) {
        picture.push_str(BLACK_ON_WHITE);
        picture.extend((0..size).map(|column| match (is_black(column, row), is_black(column, row + 1)) {
            (false, false) => ' ',
            (true, false) => '▀',
            (false, true) => '▄',
            (true, true) => '█',
        }));
        picture.push_str(AS_BEFORE);
        picture.push('\n');
    }
    Ok(picture)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str =
        "LNBC1PVJLUEZSP5ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYG3ZYGSPP5QQQSYQCYQ5RQWZQFQQQSYQCYQ5RQWZQF";

    fn room(columns: usize) -> Option<Room> {
        Some(Room { columns, lines: 24 })
    }

    /// What a camera sees.
    fn seen(picture: &str) -> Vec<Vec<bool>> {
        let halves =
            |line: &str, black: [char; 2]| line.chars().map(|c| black.contains(&c)).collect::<Vec<_>>();
        let lines = picture.lines().map(|line| {
            line.strip_prefix(BLACK_ON_WHITE).and_then(|line| line.strip_suffix(AS_BEFORE)).unwrap()
        });
        lines.flat_map(|line| [halves(line, ['▀', '█']), halves(line, ['▄', '█'])]).collect()
    }

    #[test]
    fn what_is_drawn_is_the_code_with_white_around_it() {
        let code = QrCode::with_error_correction_level(TEXT, EcLevel::L).unwrap();
        for (columns, margin) in
            [(200, 4), (code.width() + 8, 4), (code.width() + 7, 2), (code.width() + 4, 2)]
        {
            let seen = seen(&draw(TEXT, room(columns)).unwrap());
            assert!(seen.iter().all(|row| row.len() == code.width() + 2 * margin && row.len() <= columns));
            for (y, row) in seen.iter().enumerate() {
                for (x, black) in row.iter().enumerate() {
                    let inside = (margin..margin + code.width()).contains(&x)
                        && (margin..margin + code.width()).contains(&y);
                    let expected = inside && code[(x - margin, y - margin)] == Color::Dark;
                    assert_eq!(*black, expected, "{x}, {y}");
                }
            }
        }
    }

    #[test]
    fn a_terminal_without_room_for_it_is_told_how_much_it_takes() {
        let code = QrCode::with_error_correction_level(TEXT, EcLevel::L).unwrap();
        let least = code.width() + 4;
        let why = draw(TEXT, room(least - 1)).unwrap_err();
        assert!(why.contains(&format!("takes {least} columns and this terminal has {}", least - 1)), "{why}");
        assert!(draw(TEXT, None).is_ok(), "no terminal: there is room for anything");
        assert!(draw(&"L".repeat(5_000), None).unwrap_err().contains("more than one can hold"));
    }

    #[test]
    fn upper_case_makes_it_smaller() {
        let lines = |text: &str| draw(text, None).unwrap().lines().count();
        assert!(lines(TEXT) < lines(&TEXT.to_lowercase()));
    }
}
