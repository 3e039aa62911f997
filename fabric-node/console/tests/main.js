// The suites, which share one lab and run in this order. tests/console.sh starts them inside the host fab1.

import "./graph.js";
import "./metrics.js";
import "./views.js";
import "./policies.js";
import "./traffic.js";
import "./recorded.js";
import "./access.js";
import "./stress.js";
