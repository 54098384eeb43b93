<?xml version="1.0" encoding="UTF-8"?>
<!-- The driver asks Maven for the class path and compiles src/ itself. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>packhorse.interop</groupId>
  <artifactId>artemis-checks</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.artemis</groupId><artifactId>artemis-jakarta-ra</artifactId><version>2.57.0</version></dependency>
    <dependency><groupId>jakarta.resource</groupId><artifactId>jakarta.resource-api</artifactId><version>2.1.0</version></dependency>
    <dependency><groupId>org.apache.qpid</groupId><artifactId>qpid-jms-client</artifactId><version>2.10.0</version></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-nop</artifactId><version>2.0.17</version></dependency>
    <dependency><groupId>junit</groupId><artifactId>junit</artifactId><version>4.13.2</version></dependency>
  </dependencies>
</project>
