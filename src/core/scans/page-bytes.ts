/**
 * The maximum size of one page of results, such as a page of a scan. If the first record is larger,
 * it is sent alone.
 */
export const MAX_PAGE_BYTES = 1024 * 1024;
