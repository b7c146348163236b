"""What a program tells about its work: attempts, traces and missing permissions."""
