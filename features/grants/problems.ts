/** The kinds of problems of grants. */
import { defineWarning } from '../../lib/core/problem.js';

export const GRANT_MISSING = defineWarning('grant-missing', {
  meaning: 'A worker uses a name, a Docker network or an address without a grant, and is refused.',
  advice: "if you put it there, run 'weave grant HOST NAME' on an admin; otherwise remove the host",
});
