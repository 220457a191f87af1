/**
 * Runs the scenarios of paths.test.ts with kernel forwarding.
 */
import { BROKEN_PATHS, prepareHosts } from '../../support/broken-paths.ts';
import { e2eWithSharedFixture } from '../../support/e2e.ts';

e2eWithSharedFixture('traffic fails over when a path breaks', prepareHosts, BROKEN_PATHS, {
  isInKernel: true,
});
