/** Upper bound on the size of a page. A first record that is larger is sent alone. */
export const PAGE_BYTES = 1024 * 1024;
