//! Numbers as people write them: half of the world marks fractions with a comma and groups thousands with points, the other
//! half does the reverse.

/// A number that has one meaning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Number {
    /// Digits before the point; may be none.
    whole: String,
    /// Digits after it; may be none.
    fraction: String,
}

/// What one mark with three digits after it stands for, as in `1,500` and `1.500`, where the unit leaves no doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mark {
    /// The digits are thousands and the rest.
    Groups,
    /// They are a fraction.
    Divides,
    /// Nobody can tell.
    Either,
}

/// What single marks stand for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Marks {
    pub(super) comma: Mark,
    pub(super) point: Mark,
}

/// Why a text is no number with one meaning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unclear {
    /// What it may mean, with a point before the fraction; empty: nothing.
    pub(super) readings: Vec<String>,
}

impl Number {
    /// Reads digits with marks. Underscores are ignored, blanks and apostrophes must group thousands.
    pub(super) fn read(text: &str, marks: Marks) -> Result<Self, Unclear> {
        let nothing = || Unclear { readings: Vec::new() };
        let text = text.replace('_', "");
        let (text, spaced) = without_blanks(&text).ok_or_else(nothing)?;
        let known = text.chars().all(|c| c.is_ascii_digit() || matches!(c, '.' | ','));
        if !known || !text.contains(|c: char| c.is_ascii_digit()) {
            return Err(nothing());
        }
        let (points, commas) = (text.matches('.').count(), text.matches(',').count());
        let last = text.rfind(['.', ',']).and_then(|at| text.get(at..).map(|rest| rest.starts_with(',')));
        match (points, commas, last) {
            (0, 0, _) => Ok(Self::new(&text, "")),
            (1, 0, _) => Self::marked(&text, '.', if spaced { Mark::Divides } else { marks.point }),
            (0, 1, _) => Self::marked(&text, ',', if spaced { Mark::Divides } else { marks.comma }),
            (0, _, _) => ungrouped(&text, ',').map(|whole| Self::new(&whole, "")).ok_or_else(nothing),
            (_, 0, _) => ungrouped(&text, '.').map(|whole| Self::new(&whole, "")).ok_or_else(nothing),
            (1, _, Some(false)) => {
                let (whole, fraction) = text.split_once('.').ok_or_else(nothing)?;
                ungrouped(whole, ',').map(|whole| Self::new(&whole, fraction)).ok_or_else(nothing)
            }
            (_, 1, Some(true)) => {
                let (whole, fraction) = text.split_once(',').ok_or_else(nothing)?;
                let readings = ungrouped(whole, '.').map(|whole| format!("{whole}.{fraction}"));
                Err(Unclear { readings: readings.into_iter().collect() })
            }
            _ => Err(nothing()),
        }
    }

    /// With one mark.
    fn marked(text: &str, mark: char, meaning: Mark) -> Result<Self, Unclear> {
        let (whole, fraction) = text.split_once(mark).unwrap_or((text, ""));
        let divided = format!("{whole}.{fraction}");
        let grouped = format!("{whole}{fraction}");
        match (is_grouped(&[whole, fraction]), meaning) {
            (_, _) if fraction.is_empty() => Ok(Self::new(whole, "")),
            (true, Mark::Groups) => Ok(Self::new(&grouped, "")),
            (true, Mark::Either) => Err(Unclear { readings: vec![grouped, divided] }),
            // A comma before a fraction has one meaning, too; but who writes it may write the next amount with a comma that
            // groups.
            (_, _) if mark == ',' => Err(Unclear { readings: vec![divided] }),
            (_, _) => Ok(Self::new(whole, fraction)),
        }
    }

    fn new(whole: &str, fraction: &str) -> Self {
        Self { whole: whole.to_owned(), fraction: fraction.trim_end_matches('0').to_owned() }
    }

    /// That many times `factor`, if it is a whole number that fits.
    pub(super) fn times(&self, factor: u64) -> Option<u64> {
        let digits = |digits: &str| if digits.is_empty() { Some(0) } else { digits.parse::<u64>().ok() };
        let scale = 10_u64.checked_pow(u32::try_from(self.fraction.len()).ok()?)?;
        let fraction = u128::from(digits(&self.fraction)?).checked_mul(u128::from(factor))?;
        if fraction.checked_rem(u128::from(scale))? != 0 {
            return None;
        }
        let fraction = u64::try_from(fraction.checked_div(u128::from(scale))?).ok()?;
        digits(&self.whole)?.checked_mul(factor)?.checked_add(fraction)
    }
}

/// Blanks and apostrophes only ever group: they go, if they do that. Tells whether there were any.
fn without_blanks(text: &str) -> Option<(String, bool)> {
    let end = text.find(['.', ',']).unwrap_or(text.len());
    let (whole, rest) = text.split_at(end);
    let mark = if whole.contains('\'') { '\'' } else { ' ' };
    let plain = if whole.contains(mark) { ungrouped(whole, mark)? } else { whole.to_owned() };
    let spaced = plain.len() != whole.len();
    Some((plain + rest, spaced))
}

/// Digits in groups, without the marks between them.
fn ungrouped(text: &str, mark: char) -> Option<String> {
    let groups: Vec<&str> = text.split(mark).collect();
    is_grouped(&groups).then(|| groups.concat())
}

/// `1,234,567`, and `12,34,567` as in India. A number does not begin with a group of nothing but zeros.
fn is_grouped(groups: &[&str]) -> bool {
    let Some((first, others)) = groups.split_first() else { return false };
    let Some((last, between)) = others.split_last() else { return true };
    let all = |digits: usize| between.iter().all(|group| group.len() == digits);
    (1..=3).contains(&first.len())
        && !first.starts_with('0')
        && last.len() == 3
        && (all(3) || (all(2) && first.len() < 3))
        && groups.iter().all(|group| group.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOUBTFUL: Marks = Marks { comma: Mark::Either, point: Mark::Either };

    fn read(text: &str) -> Result<u64, Vec<String>> {
        let number = Number::read(text, DOUBTFUL).map_err(|unclear| unclear.readings)?;
        number.times(1_000).ok_or_else(Vec::new)
    }

    #[test]
    fn one_meaning_is_taken() {
        for (text, thousandths) in [
            ("7", 7_000),
            ("1 234 567", 1_234_567_000),
            ("1'234", 1_234_000),
            ("1_2_3", 123_000),
            ("1,234,567", 1_234_567_000),
            ("1.234.567", 1_234_567_000),
            ("12,34,567", 1_234_567_000),
            ("1,234.5", 1_234_500),
            ("1 234.567", 1_234_567),
            ("0.001", 1),
            (".5", 500),
            ("5.", 5_000),
            ("1.50000000", 1_500),
            ("1234.567", 1_234_567),
        ] {
            assert_eq!(read(text), Ok(thousandths), "{text}");
        }
    }

    #[test]
    fn two_meanings_are_not_guessed_and_no_meaning_is_none() {
        for (text, readings) in [
            ("1,500", vec!["1500", "1.500"]),
            ("1.500", vec!["1500", "1.500"]),
            ("0,001", vec!["0.001"]),
            ("1,5", vec!["1.5"]),
            ("1 234,567", vec!["1234.567"]),
            ("1.234,56", vec!["1234.56"]),
            ("1.234.567,8", vec!["1234567.8"]),
            ("1,0,0", vec![]),
            ("1 5", vec![]),
            ("0,001,000", vec![]),
            ("1,234.567.8", vec![]),
            ("", vec![]),
            (".", vec![]),
            ("-1", vec![]),
            ("1e3", vec![]),
        ] {
            let readings: Vec<String> = readings.into_iter().map(str::to_owned).collect();
            assert_eq!(read(text), Err(readings), "{text}");
        }
        assert_eq!(read("0.0001"), Err(vec![]), "not a whole number of thousandths");
        assert_eq!(read("18446744073709551616"), Err(vec![]));
    }
}
