import { expect, test } from 'vitest';
import { formatPrometheusText, type Metric } from '../../../cli/monitoring/prometheus-text.js';

test('the buckets, sum and count of a histogram share one HELP and one TYPE line', () => {
  const waits: Metric = {
    name: 'wait_seconds',
    help: 'How long\\it \n takes.',
    type: 'histogram',
    samples: [
      { suffix: '_bucket', labels: { le: '0.5' }, value: 3 },
      { suffix: '_bucket', labels: { le: '+Inf' }, value: 4 },
      { suffix: '_sum', value: 2.25 },
      { suffix: '_count', value: 4 },
    ],
  };
  expect(formatPrometheusText([waits], {})).toBe(`# HELP wait_seconds How long\\\\it \\n takes.
# TYPE wait_seconds histogram
wait_seconds_bucket{le="0.5"} 3
wait_seconds_bucket{le="+Inf"} 4
wait_seconds_sum 2.25
wait_seconds_count 4
`);
});

test('special characters in a label are escaped, and a metric without samples is left out', () => {
  const info: Metric = {
    name: 'info',
    help: 'Who.',
    type: 'gauge',
    samples: [{ labels: { who: 'a"b\\c\nd' }, value: 1 }],
  };
  const empty: Metric = { name: 'silent', help: 'Nobody.', type: 'gauge', samples: [] };
  expect(formatPrometheusText([info, empty], { node: 'n1' })).toBe(
    '# HELP info Who.\n# TYPE info gauge\ninfo{who="a\\"b\\\\c\\nd",node="n1"} 1\n',
  );
});
