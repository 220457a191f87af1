/** Parses the output of a Go test binary that ran with `-test.v`. */

export interface GoTestResult {
  /** The full name, such as `TestParent/subtest`. */
  readonly name: string;
  readonly verdict: string;
  /** The lines that the test logged. The output of its subtests is not included. */
  readonly log: string;
}

/** Returns the results of all tests and subtests. The tests must not have run in parallel. */
export function parseGoTestLog(output: string): GoTestResult[] {
  const logs = new Map<string, string>();
  const verdicts = new Map<string, string>();
  let current = '';
  for (const line of output.split('\n')) {
    const started = /^=== \w+ +(\S+)/.exec(line)?.[1];
    const [, verdict, ended] = /^ *--- (PASS|FAIL|SKIP): (\S+)/.exec(line) ?? [];
    if (started !== undefined) current = started;
    else if (verdict !== undefined && ended !== undefined) verdicts.set(ended, verdict);
    else logs.set(current, `${logs.get(current) ?? ''}${line}\n`);
  }
  return [...verdicts].map(([name, verdict]) => ({ name, verdict, log: logs.get(name) ?? '' }));
}
