/** Lists the generated pages of the documentation. */

import { renderCommandsPage } from './commands.ts';
import { renderHttpApiPage } from './http-api.ts';
import { renderLimitsPage } from './limits.ts';
import { renderMetricsPage } from './metrics.ts';
import { renderOptionsPage } from './options.ts';
import { renderProblemsPage } from './problems.ts';

/** The function that renders each page, by path. `root` is the root of the built repository. */
export const REFERENCE_PAGES: Record<string, (root: string) => string | Promise<string>> = {
  'docs/reference/commands.md': renderCommandsPage,
  'docs/reference/options.md': renderOptionsPage,
  'docs/reference/http-api.md': renderHttpApiPage,
  'docs/reference/metrics.md': renderMetricsPage,
  'docs/reference/problems.md': renderProblemsPage,
  'docs/reference/limits.md': renderLimitsPage,
};
