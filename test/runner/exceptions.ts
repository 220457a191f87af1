/** Lists the tests that may be retried or skipped in CI and by `npm run verify`. */

/**
 * Maps the title of each test that is known to fail intermittently to the suspected cause. A mark
 * covers the test's subtests. No other test is retried. An entry is an open bug; keep at most five.
 */
export const FLAKY_TESTS: ReadonlyMap<string, string> = new Map([
  [
    'no flood holds the main thread or starves other clients',
    'under the load of a full run, one hold of a random flood sometimes exceeds a second; schedstat may count time that the hypervisor took away as CPU time',
  ],
]);

/** The reasons for a skip that a fully equipped machine cannot remove. */
export const EXPECTED_SKIPS: readonly string[] = [
  'needs a release before this commit: a tag v3.X.Y or v3.X.Y-rc.N (git fetch --tags)',
  'needs --thorough',
  'needs configurable scheduler time slices (Linux 6.12)',
  'this kernel has no scheduler autogroups',
];
