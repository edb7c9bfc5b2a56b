"""Takes local directories, files and Python environments along with a job."""
