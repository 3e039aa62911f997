"""The Octavia provider `fabric`. The driver checks requests, and the agent applies what Octavia's database holds."""
