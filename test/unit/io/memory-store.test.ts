import { expect, test } from 'vitest';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';

test('a store in memory keeps its commits when it is reopened, and cannot be opened twice at the same time', async () => {
  const disk = createMemoryStoreOpener();
  expect(await disk.hasSpaceToOpen()).toBe(true);
  const store = await disk.open();
  await store.batch().put(Buffer.from('a'), Buffer.from('1')).commit({ sync: true });
  await expect(disk.open()).rejects.toMatchObject({ reason: 'locked' });
  await store.close();
  const again = await disk.open();
  expect(Buffer.from((await again.get(Buffer.from('a'))) ?? []).toString()).toBe('1');
  await again.close();
});
