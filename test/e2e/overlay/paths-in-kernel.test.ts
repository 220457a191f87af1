/** The same as paths.test.ts where the kernel forwards the frames. */
import { BROKEN_PATHS, prepareHosts } from '../../support/broken-paths.js';
import { e2eOnOneStage } from '../../support/e2e.js';

e2eOnOneStage('a path breaks', prepareHosts, BROKEN_PATHS, { isInKernel: true });
