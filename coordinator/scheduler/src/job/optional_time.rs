//! An optional timestamp in eight bytes, to keep jobs small: every job has two.

/// Milliseconds since the Unix epoch, or none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OptionalTime(i64);

impl OptionalTime {
    /// No time. Real times are clamped so that they never have this value.
    pub const NONE: Self = Self(i64::MIN);

    pub fn get(self) -> Option<i64> {
        (self != Self::NONE).then_some(self.0)
    }

    /// Sets the time unless it is already set.
    pub fn set_once(&mut self, time_ms: i64) {
        if *self == Self::NONE {
            *self = Some(time_ms).into();
        }
    }
}

impl From<Option<i64>> for OptionalTime {
    fn from(time_ms: Option<i64>) -> Self {
        Self(time_ms.map_or(i64::MIN, |time_ms| time_ms.max(i64::MIN + 1)))
    }
}
