/**
 * Reads what a test file declares in its header comment: the tools that it uses (`@tools dig
 * socat`), the smallest suite that runs it (`@suite short`), and `@safety`.
 */

import { readFileSync } from 'node:fs';
import { TESTS, testPath } from './test-names.ts';
import { NETWORK_TOOLS, SYSTEM_PROGRAMS, TOOLS } from './tools.ts';

/** The suites of `npm test`, `.ci/run`, `npm run verify` and `npm run explore`, smallest first. */
export const SUITES = ['short', 'ci', 'release', 'explore'] as const;
export type Suite = (typeof SUITES)[number];

export interface Declarations {
  /** The declared tools, as keys of `TOOLS`. */
  readonly tools: readonly string[];
  readonly suite: Suite;
  /** Whether any failed assertion may mean a leak or a duplicate address. */
  readonly checksSafety: boolean;
}

/** Returns the suite of a file that declares none. */
function defaultSuite(name: string): Suite {
  if (name.startsWith('sim/')) return 'ci';
  return name.includes('/') && !name.startsWith('unit/') ? 'release' : 'short';
}

/**
 * Parses the header comment of a test file. `name` is the file's name, such as `unit/core/text`.
 * @throws {Error} If the header names an unknown tool or suite.
 */
export function parseDeclarations(name: string, source: string): Declarations {
  const header = /^\/\*\*[\s\S]*?\*\//.exec(source)?.[0] ?? '';
  const valuesOf = (tag: string): string[] =>
    [...header.matchAll(new RegExp(`^ \\* @${tag} (.+)$`, 'gm'))].flatMap(([, values = '']) =>
      values.split(' '),
    );
  const tools = valuesOf('tools');
  const unknown = tools.find((tool) => !Object.hasOwn(TOOLS, tool));
  if (unknown !== undefined) {
    throw new Error(`${name} declares the unknown tool "${unknown}"; see test/runner/tools.ts`);
  }
  const declared = valuesOf('suite').join(' ') || defaultSuite(name);
  const suite = SUITES.find((known) => known === declared);
  if (suite === undefined) {
    throw new Error(`${name} declares the unknown suite "${declared}"; use ${SUITES.join(', ')}`);
  }
  return { tools, suite, checksSafety: header.includes('@safety') };
}

export const readDeclarations = (name: string): Declarations =>
  parseDeclarations(name, readFileSync(testPath(name), 'utf8'));

/**
 * Reports whether a file with these tools may use `wanted`, which is a tool or one of its programs.
 */
export function isDeclared(tools: readonly string[], wanted: string): boolean {
  if (Object.hasOwn(NETWORK_TOOLS, wanted) || SYSTEM_PROGRAMS.includes(wanted)) return true;
  return tools.some((tool) => tool === wanted || TOOLS[tool]?.packages[wanted] !== undefined);
}

/**
 * Fails the running test if its file does not declare a tool, even if the tool is installed.
 * Otherwise the test would be skipped forever on machines that install only what is declared.
 */
export function assertDeclared(wanted: string): void {
  const file = process.argv[1] ?? '';
  // Benchmarks share the support code, but have no declarations.
  if (!file.startsWith(`${TESTS}/`) || !file.endsWith('.test.ts')) return;
  const name = file.slice(TESTS.length + 1, -'.test.ts'.length);
  if (isDeclared(readDeclarations(name).tools, wanted)) return;
  throw new Error(
    `test/${name}.test.ts uses ${wanted} without declaring it. Add the tool from test/runner/tools.ts to the @tools line of the file's header comment.`,
  );
}
