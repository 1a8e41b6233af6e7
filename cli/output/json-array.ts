export function arrayWriter<E>(text: (entry: E) => string) {
  let isFirst = true;
  return {
    entry(entry: E) {
      const before = isFirst ? '[\n' : ',\n';
      isFirst = false;
      return before + text(entry);
    },
    end: () => (isFirst ? '[]\n' : '\n]\n'),
  };
}
