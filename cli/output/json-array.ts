/**
 * Formats a JSON array one element at a time, so that commands such as `kvctl export` can stream
 * it. `entry` returns the text to print for the next element, and `end` returns the text that
 * closes the array. `serialize` converts an element to JSON.
 */
export function createArrayWriter<E>(serialize: (entry: E) => string) {
  let isFirst = true;
  return {
    entry(entry: E) {
      const prefix = isFirst ? '[\n' : ',\n';
      isFirst = false;
      return prefix + serialize(entry);
    },
    end: () => (isFirst ? '[]\n' : '\n]\n'),
  };
}
