"""How the adapters for Celery and taskiq hold a delivery while another framework runs its task.

    holder --> lease          takes messages, renews them in the client's thread, notices the end of a lease, and reports outcomes
           --> keeper         renews them from a second process, while a task holds the GIL
           --> early_acks     acknowledges a message before its task starts
           --> pace           decides how many messages a quick worker takes ahead
"""
