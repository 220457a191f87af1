/** Checks this Node against `engines` in package.json, which npm itself only warns about. */

/** @param range The oldest major version, as `>=X`. */
export const isSupportedNode = (range) =>
  Number.parseInt(process.versions.node, 10) >= Number(range.replace('>=', ''));
