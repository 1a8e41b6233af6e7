// Formats numbers, times and messages for the web console.

import { formatCount, formatMs } from '../../output/format.js';

/** The placeholder for a missing value. */
export const NONE = '–';

export const displayCount = (value?: number | null): string =>
  value === undefined || value === null ? NONE : formatCount(value);

/** Formats a duration, with one decimal if it is below 100 ms. */
export function displayMs(value?: number | null): string {
  if (value === undefined || value === null) return NONE;
  return Math.abs(value) < 100 ? formatMs(value) : `${formatCount(value)} ms`;
}

/** Formats a clock offset with its sign. An offset that rounds to 0.0 ms gets no plus sign. */
export function displayOffset(offsetMs: number | undefined): string {
  return `${offsetMs !== undefined && offsetMs >= 0.05 ? '+' : ''}${displayMs(offsetMs).replace('-', '−')}`;
}

const TIME_FORMAT = new Intl.DateTimeFormat('en-GB', {
  hour: '2-digit',
  minute: '2-digit',
  second: '2-digit',
  fractionalSecondDigits: 3,
});
const DATE_FORMAT = new Intl.DateTimeFormat('en-GB', { dateStyle: 'medium' });

/** Formats a local time, with the date unless it is today. */
export function displayTime(wallMs: number): string {
  const day = DATE_FORMAT.format(wallMs);
  return day === DATE_FORMAT.format()
    ? TIME_FORMAT.format(wallMs)
    : `${day}, ${TIME_FORMAT.format(wallMs)}`;
}

/** Like `displayTime`, without the milliseconds. */
export const displaySecond = (wallMs: number): string =>
  displayTime(wallMs).slice(0, -'.000'.length);

/** Capitalizes an error message and adds a period. Messages are written for a terminal. */
export function toSentence(text: string): string {
  return text
    .replace(/^[a-z]+(?=:? )/, (word) => word.charAt(0).toUpperCase() + word.slice(1))
    .replace(/[^.]$/, '$&.');
}
