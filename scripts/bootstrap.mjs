#!/usr/bin/env node
/**
 * Entry point of the npm scripts. It downloads a current Node if this one cannot run them, and so
 * it and its imports are JavaScript that Debian 12's Node 18 understands.
 */
import { spawnSync } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { installTools, NODE_LIBRARIES } from './apt.mjs';
import { installNode } from './fetch-node.mjs';
import { fail, findNodeProblem, requireSupportedCpu } from './supported-node.mjs';

requireSupportedCpu();
const root = fileURLToPath(new URL('..', import.meta.url));
const problem = findNodeProblem();
if (problem === null) {
  await import('./npm-scripts.ts');
} else if (process.execPath.startsWith(`${root}node_modules/.node/`)) {
  // Otherwise this script would find the same download, and start itself without end.
  fail(`${problem} Check NODE_OPTIONS, or delete ${root}node_modules/.node and try again.`);
} else {
  console.error(`${problem} Downloading another version into this directory …`);
  const node =
    (await installNode(root)) ??
    fail(
      'The download failed. Install the weave-net package, which includes Node, or install a current Node from https://nodejs.org/en/download.',
    );
  if (spawnSync(node, ['--version']).status !== 0) installTools(NODE_LIBRARIES);
  process.exit(spawnSync(node, process.argv.slice(1), { stdio: 'inherit' }).status ?? 1);
}
