/** Checks this Node against `engines` in package.json, which npm itself only warns about. */

/** @param range Alternatives of the form `^X.Y.0` or `>=X.Y.0`, separated by `||`. */
export function isSupportedNode(range) {
  const [major, minor] = process.versions.node.split('.').map(Number);
  return [...range.matchAll(/(\^|>=)(\d+)\.(\d+)/g)].some(([, operator, first, firstMinor]) =>
    major === Number(first) ? minor >= Number(firstMinor) : operator === '>=' && major > first,
  );
}
