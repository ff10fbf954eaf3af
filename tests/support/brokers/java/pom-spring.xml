<project xmlns="http://maven.apache.org/POM/4.0.0">
 <modelVersion>4.0.0</modelVersion>
 <groupId>jmsclient.tests</groupId>
 <artifactId>spring-worker</artifactId>
 <version>1</version>
 <dependencies>
  <dependency><groupId>${ARTEMIS_GROUP}</groupId><artifactId>artemis-jakarta-client</artifactId><version>${ARTEMIS_CLIENT}</version></dependency>
  <dependency><groupId>org.springframework</groupId><artifactId>spring-jms</artifactId><version>${SPRING}</version></dependency>
  <dependency><groupId>org.springframework</groupId><artifactId>spring-context</artifactId><version>${SPRING}</version></dependency>
  <dependency><groupId>org.apache.activemq</groupId><artifactId>activemq-client</artifactId><version>${OPENWIRE_CLIENT}</version></dependency>
  <dependency><groupId>redis.clients</groupId><artifactId>jedis</artifactId><version>${JEDIS}</version></dependency>
 </dependencies>
</project>
