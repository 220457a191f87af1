/** Each path that breaks is left within two seconds: see support/broken-paths.ts. */
import { BROKEN_PATHS, prepareHosts } from '../../support/broken-paths.js';
import { e2eOnOneStage } from '../../support/e2e.js';

e2eOnOneStage('a path breaks', prepareHosts, BROKEN_PATHS);
