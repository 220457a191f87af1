/** Renders the reference of the problem codes from their declarations in each `problems.ts`. */
import type { ProblemKind } from '../../lib/core/problem.ts';
import { code, page, table } from './markdown.ts';
import { findSources, importMatching } from './sources.ts';

const INTRODUCTION = `Each problem that \`weave status\` or \`weave doctor\` reports has a code, which appears in their JSON output, in
\`GET /report\` and in the metric \`weave_problems\`; scripts should match the code, never the message. A \`fault\` means
that something is broken and a \`warning\` that something needs attention. Both commands often print more specific advice
than this page. \`weave doctor\` also uses the codes \`passed\` and \`not-checked\` for checks that succeeded or could not run.`;

/** Returns all declared kinds of problems, sorted by code. */
export async function listProblemKinds(root: string): Promise<ProblemKind[]> {
  const kinds: ProblemKind[] = [];
  for (const { path } of findSources(root, /\bdefine(Fault|Warning)\(/)) {
    if (!path.endsWith('/problems.ts'))
      throw new Error(`${path} declares a problem; move it to a file named problems.ts`);
    kinds.push(...(await importMatching<ProblemKind>(root, path, /^[A-Z\d_]+$/)));
  }
  return kinds.sort((a, b) => (a.code < b.code ? -1 : 1));
}

function formatAdvice(advice: string): string {
  const text = advice.replace(/(?<!\w)'([^']+)'(?!\w)/g, '`$1`');
  return `${text.charAt(0).toUpperCase()}${text.slice(1)}.`;
}

export async function renderProblemsPage(root: string): Promise<string> {
  const rows = (await listProblemKinds(root)).map((kind) => [
    code(kind.code),
    kind.severity,
    kind.meaning,
    formatAdvice(kind.advice),
  ]);
  return page('Problem codes', [
    INTRODUCTION,
    table(['code', 'severity', 'meaning', 'advice'], rows),
  ]);
}
