/**
 * How advice spells kvctl in a project that has installed it. Under Yarn's Plug'n'Play, npx would
 * not find it, and would offer to install an unrelated package.
 */
export const LOCAL_KVCTL = process.versions['pnp'] === undefined ? 'npx kvctl' : 'yarn kvctl';
