/** Identifies the programs from outside the clone that a test file uses. */
import { spawnSync } from 'node:child_process';
import { existsSync, statSync } from 'node:fs';
import { machine, release } from 'node:os';
import { dirname, join } from 'node:path';
import { findPreviousReleaseTag } from '../support/lab/previous-release.ts';
import { projectRoot } from '../support/vectors.ts';
import { declaredTools, loads } from './plan.ts';
import { NETWORK_TOOLS, TOOLS } from './tools.ts';

/** Identifies the file or directory that a variable names, and some files beside it. */
function describePathIn(variable: string, ...siblings: string[]): string {
  const path = process.env[variable] ?? '';
  return [path, ...siblings.map((name) => join(dirname(path), name))]
    .map((each) => (existsSync(each) ? `${each} ${statSync(each).mtimeMs}` : ''))
    .join();
}

/**
 * Returns a function that describes the tools of some test files. The versions of the programs that
 * the tests download or build are constants in their modules.
 */
export async function readToolVersions(): Promise<(files: readonly string[]) => string> {
  const { stdout } = spawnSync('dpkg-query', ['--show'], { encoding: 'utf8' });
  const rows = (stdout ?? '').split('\n').map((row) => [row.split(/[:\t]/)[0], row] as const);
  const installed = new Map(rows);
  const machineTools = [process.version, machine(), release(), process.getuid?.()];
  const byModule = Object.entries({
    'support/lab/previous-release.ts': await findPreviousReleaseTag(projectRoot),
    'support/lab/real-router.ts': describePathIn('WEAVE_REAL_ROUTER', 'weaveutil'),
    'support/cluster/programs.ts': describePathIn('KUBERNETES_BIN'),
  });
  return (files) => {
    const declared = declaredTools(files).map((name) => TOOLS[name]?.packages ?? {});
    const packages = [NETWORK_TOOLS, ...declared].flatMap((it) => Object.values(it));
    return JSON.stringify([
      machineTools,
      packages.map((name) => installed.get(name)),
      byModule.filter(([module]) => loads(files, module)),
    ]);
  };
}
