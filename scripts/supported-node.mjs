/** Checks this Node against package.json, which npm itself only warns about. */
import { readFileSync } from 'node:fs';

const readManifest = () =>
  JSON.parse(readFileSync(new URL('../package.json', import.meta.url), 'utf8'));

/**
 * @param {string} text
 * @returns {never}
 */
export function fail(text) {
  console.error(text);
  process.exit(1);
}

export function requireSupportedCpu() {
  const { cpu } = readManifest();
  if (cpu.includes(process.arch)) return;
  const why = `This Node binary is for ${process.arch}, but Weave Net supports only ${cpu.join(' and ')}`;
  fail(`${why}. On a Raspberry Pi, install the 64-bit operating system.`);
}

/** Returns why this Node cannot run the project's sources, or null if it can. */
export function findNodeProblem() {
  const { node } = process.versions;
  const range = readManifest().engines.node;
  if (Number.parseInt(node, 10) < Number(range.replace('>=', '')))
    return `Node ${node} is too old; Weave Net needs ${range}.`;
  return process.features.typescript ? null : `This build of Node ${node} cannot run TypeScript.`;
}
