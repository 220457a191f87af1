/**
 * Renders the reference of the problem codes. The codes and their severities are read from the
 * calls of `createFault` and `createWarning`, so the descriptions stay out of the router.
 */
import { CONNECTION_ERRORS } from '../../lib/health/connection-problems.js';
import { code, page, table } from './markdown.js';
import { PROBLEM_MEANINGS } from './problem-meanings.js';
import { assertAllDescribed, findSources } from './sources.js';

const INTRODUCTION = `Each problem that \`weave status\` or \`weave doctor\` reports has a code, which appears in their JSON output, in
\`GET /report\` and in the metric \`weave_problems\`; scripts should match the code, never the message. A \`fault\` means
that something is broken and a \`warning\` that something needs attention, and both commands usually print a fix for
your situation. \`weave doctor\` also uses the codes \`passed\` and \`not-checked\` for checks that succeeded or could not run.`;

/** Matches `createFault('code'`, and `(condition ? createFault : createWarning)('code'`. */
const CREATION = /\bcreate(Fault|Warning)(?: : create(Fault|Warning)\))?\(\s*(?:'([\w-]+)')?/g;

type CodeAndSeverity = readonly [code: string, severity: string];

/** Lists the codes that are not string literals, by the file that computes them. */
const COMPUTED_CODES: Readonly<Record<string, (root: string) => CodeAndSeverity[]>> = {
  'lib/health/connection-problems.ts': () =>
    Object.entries(CONNECTION_ERRORS).map(([key, error]) => [
      'code' in error ? error.code : key,
      'fault',
    ]),
  'features/rules/rule-name-tracker.ts': (root) =>
    findSources(root, /function formatRuleNameWarning\(/)
      .flatMap(({ text }) => [...text.matchAll(/case '([\w-]+)':/g)])
      .map(([, kind]) => [`rule-name-${kind}`, 'warning']),
};

function listCodes(root: string): CodeAndSeverity[] {
  return findSources(root, CREATION).flatMap(({ path, text }) =>
    [...text.matchAll(CREATION)].flatMap(([, first = '', second = first, literal]) => {
      if (literal !== undefined)
        return [first, second].map((name): CodeAndSeverity => [literal, name.toLowerCase()]);
      const listComputed = COMPUTED_CODES[path];
      if (listComputed === undefined)
        throw new Error(`${path} must pass each problem code as a string literal`);
      return listComputed(root);
    }),
  );
}

export function renderProblemsPage(root: string): string {
  const found = listCodes(root);
  assertAllDescribed(
    [...new Set(found.map(([name]) => name))],
    Object.values(PROBLEM_MEANINGS).flatMap((group) => Object.keys(group)),
    'scripts/reference/problem-meanings.ts',
  );
  const severitiesOf = (name: string): string =>
    [...new Set(found.flatMap(([other, severity]) => (other === name ? severity : [])))]
      .sort()
      .join(' or ');
  return page('Problem codes', [
    INTRODUCTION,
    ...Object.entries(PROBLEM_MEANINGS).flatMap(([title, meanings]) => [
      `## ${title}`,
      table(
        ['code', 'severity', 'meaning'],
        Object.entries(meanings)
          .sort(([a], [b]) => (a < b ? -1 : 1))
          .map(([name, meaning]) => [code(name), severitiesOf(name), meaning]),
      ),
    ]),
  ]);
}
