// Formats entries for `kvctl export` as JSON lines, a JSON array or CSV, in a form that `kvctl
// import` can read back.

import { isUtf8 } from 'node:buffer';
import { decodeText } from '../../../src/client/api/codecs/codec.js';
import { formatVersion } from '../../../src/core/records/version.js';
import type { Entry } from '../../../src/index.js';
import { bytesToDisplay, bytesToJson } from '../../output/byte-text.js';
import { formatIsoTime } from '../../output/entry-view.js';
import { refusalError, type CommandFailure } from '../../output/failure.js';
import { compactJson, splitJsonMembers, parseJson } from '../../input/json-text.js';
import type { RecordFormat } from '../../input/record-source.js';
import { createArrayWriter } from '../../output/json-array.js';

export interface ExportWriter {
  /**
   * Returns the text for one entry. Throws if the format cannot represent it, so that an export is
   * never silently incomplete.
   */
  entry(entry: Entry<Uint8Array>): string;
  /** Returns the text that follows the last entry. */
  end(): string;
}

export interface ExportPlan {
  readonly format: RecordFormat;
  /** Whether to write only the values. They must be JSON, like those that `import --key` stores. */
  readonly valuesOnly: boolean;
  /**
   * The CSV columns if `valuesOnly` is set. If undefined, the fields of the first record are used.
   */
  readonly columns: readonly string[] | undefined;
  /** The CSV cell separator. It is one of those that `kvctl import` detects. */
  readonly separator: string;
}

export function createExportWriter(plan: ExportPlan): ExportWriter {
  const formatEntry = plan.valuesOnly ? formatJsonValue : formatExportEntry;
  // Wraps the entries in one JSON array, with commas between them.
  if (plan.format === 'json') return createArrayWriter(formatEntry);
  if (plan.format === 'csv')
    return plan.valuesOnly ? createValueCsvWriter(plan) : createEntryCsvWriter(plan);
  return { entry: (entry) => `${formatEntry(entry)}\n`, end: () => '' };
}

export function formatExportEntry({ key, value, version, expiresAtMs }: Entry<Uint8Array>): string {
  const expiresAt = expiresAtMs === undefined ? undefined : formatIsoTime(expiresAtMs);
  const texts = { key: bytesToJson(key), value: bytesToJson(value) };
  return JSON.stringify({ ...texts, version: formatVersion(version), expiresAt });
}

function formatJsonValue(entry: Entry<Uint8Array>): string {
  const text = decodeText(entry.value);
  if (text === undefined || !parseJson(text).ok) {
    throw notExportable(entry, 'is not JSON', 'Export without --values.');
  }
  return compactJson(text);
}

/** Writes a CSV row with the key, value, version and expiry time of each entry. */
function createEntryCsvWriter({ separator }: ExportPlan): ExportWriter {
  const headerRow = formatCsvRow(['key', 'value', 'version', 'expiresAt'], separator);
  let isFirst = true;
  return {
    entry(entry) {
      const text = decodeText(entry.value);
      if (text === undefined || !isUtf8(entry.key)) {
        throw notExportable(entry, 'is not text', 'CSV holds only text; use --format jsonl.');
      }
      const header = isFirst ? headerRow : '';
      isFirst = false;
      const { keyText, version, expiresAtMs } = entry;
      const expiresAt = expiresAtMs === undefined ? '' : formatIsoTime(expiresAtMs);
      return header + formatCsvRow([keyText, text, formatVersion(version), expiresAt], separator);
    },
    end: () => (isFirst ? headerRow : ''),
  };
}

/**
 * Writes each value, which must be a JSON object, as a CSV row. A field without a column would be
 * lost, so it is an error.
 */
function createValueCsvWriter(plan: ExportPlan): ExportWriter {
  const { separator } = plan;
  let { columns } = plan;
  let isFirst = true;
  return {
    entry(entry) {
      const text = decodeText(entry.value) ?? '';
      const parsed = parseJson(text);
      const record = parsed.ok && parsed.value;
      if (typeof record !== 'object' || record === null || Array.isArray(record)) {
        throw notExportable(entry, 'is not a JSON object', 'Use --format jsonl.');
      }
      const fields = record as Record<string, unknown>;
      columns ??= Object.keys(fields);
      const columnNames = columns;
      const fieldWithoutColumn = Object.keys(fields).find((name) => !columnNames.includes(name));
      if (fieldWithoutColumn !== undefined) {
        throw notExportable(
          entry,
          `has a field "${fieldWithoutColumn}", for which there is no column`,
          'Name all columns with --columns, or use --format jsonl.',
        );
      }
      // Non-string fields are copied as they were written, because parsed numbers could lose
      // digits.
      const fieldTexts = splitJsonMembers(compactJson(text));
      const cells = columnNames.map((name) => {
        const value = Object.hasOwn(fields, name) ? fields[name] : undefined;
        if (value === undefined || value === null) return '';
        return typeof value === 'string' ? value : (fieldTexts.get(name) as string);
      });
      // `kvctl import` and spreadsheets skip a row of blanks, unless its cells are quoted. The
      // pattern /^/ below matches, and therefore quotes, every cell.
      const isBlankRow = cells.every((cell) => cell.trim() === '');
      const header = isFirst ? formatCsvRow(columnNames, separator, AMBIGUOUS_COLUMN_NAME) : '';
      isFirst = false;
      return header + formatCsvRow(cells, separator, isBlankRow ? /^/ : undefined);
    },
    end: () =>
      isFirst && columns !== undefined
        ? formatCsvRow(columns, separator, AMBIGUOUS_COLUMN_NAME)
        : '',
  };
}

/**
 * Matches column names that need quotes, because `kvctl import` would otherwise misread the header.
 * Another separator, surrounding blanks and an empty name each have a meaning there.
 */
const AMBIGUOUS_COLUMN_NAME = /[;|\t]|^\s|\s$|^$/;

/** Formats a row. Cells that need quotes get them, and so do cells that match `alsoQuote`. */
function formatCsvRow(
  cells: readonly string[],
  separator: string,
  alsoQuote = NEEDS_QUOTES,
): string {
  const texts = cells.map((cell) =>
    alsoQuote.test(cell) || NEEDS_QUOTES.test(cell) || cell.includes(separator)
      ? `"${cell.replaceAll('"', '""')}"`
      : cell,
  );
  return `${texts.join(separator)}\n`;
}

const NEEDS_QUOTES = /[",\r\n]/;

function notExportable(entry: Entry<Uint8Array>, problem: string, advice: string): CommandFailure {
  const message = `the value of ${bytesToDisplay(entry.key)} ${problem}`;
  return refusalError('NOT_EXPORTABLE', message, advice);
}
