// Formats numbers, times and messages for the web console.

import { formatCount, formatMs } from '../../output/format.js';

/** The placeholder for a missing value. */
export const NONE = '–';

export const count = (figure?: number | null): string =>
  figure === undefined || figure === null ? NONE : formatCount(figure);

export function ms(figure?: number | null): string {
  if (figure === undefined || figure === null) return NONE;
  return Math.abs(figure) < 100 ? formatMs(figure) : `${formatCount(figure)} ms`;
}

/** Formats a clock offset with its sign. */
export function offset(offsetMs: number | undefined): string {
  return `${offsetMs !== undefined && offsetMs >= 0.05 ? '+' : ''}${ms(offsetMs).replace('-', '−')}`;
}

const CLOCK = new Intl.DateTimeFormat('en-GB', {
  hour: '2-digit',
  minute: '2-digit',
  second: '2-digit',
  fractionalSecondDigits: 3,
});
const DAY = new Intl.DateTimeFormat('en-GB', { dateStyle: 'medium' });

/** Formats a local time, with the date unless it is today. */
export function time(wallMs: number): string {
  const day = DAY.format(wallMs);
  return day === DAY.format() ? CLOCK.format(wallMs) : `${day}, ${CLOCK.format(wallMs)}`;
}

/** Capitalizes an error message and adds a period. Messages are written for a terminal. */
export function sentence(text: string): string {
  return text
    .replace(/^[a-z]+(?=:? )/, (word) => word.charAt(0).toUpperCase() + word.slice(1))
    .replace(/[^.]$/, '$&.');
}
